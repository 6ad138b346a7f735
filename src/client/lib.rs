//! Clients of the ZooKeeper protocol. This crate contains no part of the server.
//!
//! * [`FeedOptions`] opens a [`FeedConsumer`], a blocking consumer of the change feed that
//!   reconnects by itself.
//! * [`ClientSession`] is a session without I/O. The caller owns the socket and the clock, polls
//!   for events and sends the pings.
//!
//! Both are built on `SessionMachine`, the protocol's state machine. Only the modules `blocking`
//! and `config` do I/O.

#[doc(hidden)]
pub mod address;
#[doc(hidden)]
pub mod blocking;
mod buffered;
#[doc(hidden)]
pub mod config;
mod error;
mod feed;
mod frames;
#[doc(hidden)]
pub mod path;
mod reply;
mod sasl;
mod session;
mod stream;

pub use blocking::consumer::{ConsumerError, FeedConsumer, FeedOptions};
pub use buffered::{ClientEvent, ClientSession};
pub use config::jaas::SaslLogin;
pub use config::password::Password;
pub use config::tls::{TlsError, TlsSettings};
pub use error::ProtocolError;
pub use falconer_wire::feed::{
    FeedChangeKind, FeedError, FeedPosition, FeedStart, ParsePositionError,
};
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
