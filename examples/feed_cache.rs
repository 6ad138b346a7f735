//! A cache of a subtree that stays exact across connection losses, restarts and leader elections.
//!
//!     cargo run --example feed_cache -- [ADDRESS] PATH
//!
//! Prints the cache as JSON after each transaction. Every line is a state that the subtree really had. See docs/recipes/events.md.

mod session;

use falconer::feed::{ConsumerError, FeedEvent, FeedOptions, FeedStart};
use std::collections::BTreeMap;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let (address, rest) = session::arguments();
    let [path] = rest.as_slice() else { return Err("usage: feed_cache [ADDRESS] PATH".into()) };
    let options = FeedOptions::new(&address, path);
    let mut feed = options.open(FeedStart::Snapshot)?;
    let mut cache = BTreeMap::new();
    loop {
        let updates = match feed.recv() {
            Ok(FeedEvent::Snapshot { nodes, .. }) => {
                cache.clear();
                nodes
            }
            Ok(FeedEvent::Changes { changes, .. }) => changes,
            Ok(FeedEvent::Disconnected { reason }) => {
                eprintln!("the cache may be out of date: {reason}");
                continue;
            }
            Ok(_) => continue,
            Err(ConsumerError::PositionLost(reason)) => {
                eprintln!("reloading the cache: {reason}");
                feed = options.open(FeedStart::Snapshot)?;
                continue;
            }
            Err(error) => return Err(error.into()),
        };
        for update in updates {
            match update.stat {
                Some(_) => cache.insert(update.path, String::from_utf8_lossy(&update.data.unwrap_or_default()).into_owned()),
                None => cache.remove(&update.path),
            };
        }
        println!("{}", serde_json::to_string(&cache)?);
    }
}
