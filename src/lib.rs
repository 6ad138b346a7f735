//! Falconer, a coordination server that speaks the ZooKeeper client protocol.
//!
//! The library has only the client of the change feed. `docs/architecture.md` describes the
//! server's crates.

/// A client of the change feed: every change below a path, once and in order, with its data and
/// Stat.
///
/// ```no_run
/// use falconer::feed::{FeedEvent, FeedOptions, FeedStart};
///
/// let mut feed = FeedOptions::new("zk1:2181,zk2:2181,zk3:2181", "/app").open(FeedStart::Snapshot)?;
/// loop {
///     match feed.recv()? {
///         FeedEvent::Snapshot { nodes, .. } => println!("{} nodes exist", nodes.len()),
///         FeedEvent::Changes { position, changes, .. } => println!("{} nodes changed at {position}", changes.len()),
///         _ => {}
///     }
/// }
/// # Ok::<(), falconer::feed::ConsumerError>(())
/// ```
///
/// The consumer reconnects by itself. To continue after a restart of the application, save
/// [`FeedEvent::position`](feed::FeedEvent::position) together with the results of the event, and
/// start at that position.
///
/// The crate `falconer-client` exports the same items without compiling the server.
pub mod feed {
    pub use falconer_client::{
        ConsumerError, FeedChangeKind, FeedConsumer, FeedError, FeedEvent, FeedOptions,
        FeedPosition, FeedStart, NodeUpdate, ParsePositionError,
    };
}
