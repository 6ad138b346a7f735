//! The Rust code of the manual compiles.

#[rustfmt::skip]
#[expect(dead_code, reason = "it follows the feed for ever")]
fn follow_the_feed() -> Result<(), falconer::feed::ConsumerError> {
use falconer_client::{FeedEvent, FeedOptions, FeedStart};

let mut feed = FeedOptions::new("zk1:2181,zk2:2181,zk3:2181", "/app").open(FeedStart::Snapshot)?;
loop {
    match feed.recv()? {
        FeedEvent::Snapshot { nodes, .. } => println!("{} nodes exist", nodes.len()),
        FeedEvent::Changes { position, changes, .. } => println!("{} nodes changed at {position}", changes.len()),
        _ => {}
    }
}
}

#[test]
fn the_feed_example_is_the_code_above() {
    let page = include_str!("../docs/reference/change-feed.md");
    let blocks: Vec<&str> = page.split("```rust\n").skip(1).collect();
    assert!(!blocks.is_empty());
    for block in blocks {
        let (code, _) = block.split_once("```").unwrap();
        assert!(include_str!("manual.rs").contains(code), "{code}");
    }
}
