//! A cache of a subtree that stays exact across connection losses, restarts and leader elections.
//!
//!     cargo run --example feed_cache -- [ADDRESS] PATH
//!
//! Prints the cache as JSON after each transaction. Every line is a state that the subtree really
//! had. See docs/recipes/events.md.

mod session;

use falconer_client::{ConsumerError, FeedChangeKind, FeedEvent, FeedStart};
use std::collections::BTreeMap;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let (address, rest) = session::arguments();
    let [path] = rest.as_slice() else {
        return Err("usage: feed_cache [ADDRESS] PATH".into());
    };
    let options = session::feed_options(&address, path);
    let mut feed = options.open(FeedStart::Snapshot)?;
    let mut cache = BTreeMap::<String, String>::new();
    loop {
        let updates = match feed.recv() {
            Ok(FeedEvent::Snapshot { nodes, .. }) => {
                cache.clear();
                nodes
            }
            // A node that becomes readable may have descendants that the feed has withheld.
            Ok(FeedEvent::Changes { changes, .. })
                if changes.iter().any(|change| {
                    change.kind == FeedChangeKind::AclChanged && !cache.contains_key(&change.path)
                }) =>
            {
                feed = options.open(FeedStart::Snapshot)?;
                continue;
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
            if update.stat.is_some() {
                cache.insert(
                    update.path,
                    String::from_utf8_lossy(&update.data.unwrap_or_default()).into_owned(),
                );
            } else {
                let below = format!("{}/", update.path.trim_end_matches('/'));
                cache.retain(|path, _| *path != update.path && !path.starts_with(&below));
            }
        }
        println!("{}", serde_json::to_string(&cache)?);
    }
}
