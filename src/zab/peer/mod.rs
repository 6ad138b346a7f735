//! The peer link protocol without I/O: the handshake that authenticates two servers, the MAC on
//! each frame, and the receive buffers. docs/internals/peer-protocol.md describes the wire format
//! and the threat model.
//!
//! ```text
//! connection ── PeerHandshake ──> a FrameMac for each direction
//! bytes ──> FrameReceiver ──> PeerFrame: fields, and a batch in the buffer that the log will write
//! ```
//! There is no socket, clock or randomness here; nonces are inputs. TLS encrypts the frames if the
//! servers have a peer secret or certificates.

mod duplicates;
mod handshake;
pub mod lineage;
mod mac;
mod queue;
mod receive;
mod refusal;
mod roster;
mod secret;

#[cfg(test)]
mod tests;

pub use duplicates::{IdHolders, IdStandby, IdVerdict};
pub use handshake::{HANDSHAKE_BYTES_MAX, HandshakeOutcome, PeerHandshake, PeerHello, TlsBinding};
pub use mac::{FrameMac, MAC_BYTES, PING, SessionKeys, frame_around};
pub use queue::{Reassembly, SendQueue};
pub use receive::{FrameReceiver, PeerFrame, PeerFrameError, ReceiveBuffers};
pub use refusal::{HandshakeRefusal, RemoteRefusal};
pub use roster::{PeerAddress, ReplicationView, Roster};
pub use secret::PeerSecretKey;
