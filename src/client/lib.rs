//! Client side of a ZooKeeper session, for the command line, the load generator and the server's HTTP API. The caller owns the socket and
//! the clock.
//!
//! `SessionMachine` is the protocol's state machine. [`ClientSession`] adapts it for callers that poll for events and send their own pings,
//! and `ClientStream` carries its bytes over the caller's socket, with or without TLS. `FeedCursor` is the state of a change feed.

mod buffered;
mod error;
mod feed;
mod frames;
mod reply;
mod sasl;
mod session;
mod stream;

pub use buffered::{ClientEvent, ClientSession};
pub use error::ProtocolError;
pub use feed::{FeedEvent, NodeUpdate, parse_feed_start};
pub use frames::REPLY_BYTES_MAX;
pub use reply::{ClientReply, PendingRequest};
pub use session::SessionTicket;

#[doc(hidden)]
pub use {
    error::SessionError,
    feed::FeedCursor,
    sasl::SaslExchange,
    session::{Incoming, SessionMachine},
    stream::ClientStream,
};
