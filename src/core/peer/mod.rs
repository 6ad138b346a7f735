//! The peer link protocol without I/O: the handshake that authenticates two servers, the MAC on each frame, and the receive buffers.
//! docs/peers.md describes the wire format and the threat model.
//!
//! ```text
//! connection ── Handshake ──> Seal for each direction
//! bytes ──> Receiver ──> Frame: fields, and a batch in the buffer that the log will write
//! ```
//! There is no socket, clock or randomness here; nonces are inputs. Messages are opaque to this module. TLS encrypts them if the servers
//! have a peer secret or certificates.

mod handshake;
mod receive;
mod refusal;
mod seal;
mod secret;

#[cfg(test)]
mod tests;

pub use handshake::{Established, HANDSHAKE_BYTES_MAX, Handshake, Introduction, Within};
pub use receive::{BadFrame, Frame, Receiver, Room};
pub use refusal::{Refusal, Told};
pub use seal::{MAC_BYTES, PING, Seal, SessionKeys, frame_around};
pub use secret::Secret;
