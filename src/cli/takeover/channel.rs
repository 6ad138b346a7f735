//! Control channel between the `takeover` commands and the shadow servers: JSON requests and
//! responses on the peer port. Each message carries a MAC keyed by the new ensemble's secret and
//! both nonces, which binds it to this connection. Messages are not encrypted.
//!
//! ```text
//! both ways, first   nonce, 16 bytes
//! then               length u32, little endian   keyed BLAKE3 of side, sequence number and text, 32 bytes   text
//! ```
//! Messages that are too long or fail MAC verification are rejected.

use falconer_config::Settings;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::io::{self, Error, Read, Write};
use std::net::TcpStream;

const CONTEXT: &str = "falconer 2026 takeover control";
const NONCE_BYTES: usize = 16;
const TEXT_BYTES_MAX: usize = 1 << 20;

/// MAC key derived from the peer secret.
#[derive(Clone)]
pub(super) struct ControlKey([u8; 32]);

impl ControlKey {
    /// Derives the key from the configuration. As for peer links, servers on loopback addresses
    /// need no secret.
    pub(super) fn of(config: &Settings) -> Result<ControlKey, String> {
        let secret = config
            .ensemble
            .as_ref()
            .and_then(|ensemble| ensemble.secret.as_ref());
        if secret.is_none() && config.links.certificate.is_some() {
            return Err(
                "takeover requires a peer secret in addition to certificates: set peerSecretFile \
                 (replication.peer_secret_file)"
                    .into(),
            );
        }
        Ok(ControlKey(blake3::derive_key(
            CONTEXT,
            secret.map_or(&[], |secret| secret.bytes()),
        )))
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ControlRole {
    Client,
    Server,
}

/// One authenticated control connection.
pub(super) struct ControlChannel {
    stream: TcpStream,
    side: ControlRole,
    key: [u8; 32],
    sent: u64,
    received: u64,
}

impl ControlChannel {
    /// Exchanges nonces and derives the connection's key. The caller must set the stream's
    /// timeouts.
    pub(super) fn open(
        mut stream: TcpStream,
        key: &ControlKey,
        side: ControlRole,
    ) -> io::Result<ControlChannel> {
        let mut own = [0; NONCE_BYTES];
        let mut theirs = [0; NONCE_BYTES];
        getrandom::fill(&mut own).map_err(Error::other)?;
        stream.set_nodelay(true)?;
        stream.write_all(&own)?;
        stream.read_exact(&mut theirs)?;
        let nonces = if side == ControlRole::Client {
            [own, theirs]
        } else {
            [theirs, own]
        };
        let key = *blake3::keyed_hash(&key.0, nonces.as_flattened()).as_bytes();
        Ok(ControlChannel {
            stream,
            side,
            key,
            sent: 0,
            received: 0,
        })
    }

    pub(super) fn send<T: Serialize>(&mut self, message: &T) -> io::Result<()> {
        let text = serde_json::to_vec(message)?;
        let mut frame = (text.len() as u32).to_le_bytes().to_vec();
        frame.extend(self.mac(self.side, self.sent, &text).as_bytes());
        frame.extend(text);
        self.sent += 1;
        self.stream.write_all(&frame)
    }

    pub(super) fn receive<T: DeserializeOwned>(&mut self) -> io::Result<T> {
        let mut len = [0; 4];
        let mut proof = [0; 32];
        self.stream.read_exact(&mut len)?;
        self.stream.read_exact(&mut proof)?;
        let len = u32::from_le_bytes(len) as usize;
        if len > TEXT_BYTES_MAX {
            return Err(Error::other(
                "the peer does not speak the takeover protocol",
            ));
        }
        let mut text = vec![0; len];
        self.stream.read_exact(&mut text)?;
        let other = if self.side == ControlRole::Client {
            ControlRole::Server
        } else {
            ControlRole::Client
        };
        // `blake3::Hash` compares in constant time.
        if self.mac(other, self.received, &text) != proof {
            return Err(Error::other(
                "MAC verification failed: the peer secret differs",
            ));
        }
        self.received += 1;
        Ok(serde_json::from_slice(&text)?)
    }

    fn mac(&self, side: ControlRole, number: u64, text: &[u8]) -> blake3::Hash {
        let mut hash = blake3::Hasher::new_keyed(&self.key);
        hash.update(&[side as u8])
            .update(&number.to_le_bytes())
            .update(text);
        hash.finalize()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpListener;
    use std::thread;

    fn exchange(client: &'static [u8], server: &'static [u8]) -> io::Result<(String, String)> {
        let key = |secret| ControlKey(blake3::derive_key(CONTEXT, secret));
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let address = listener.local_addr()?;
        let responder = thread::spawn(move || {
            let mut channel =
                ControlChannel::open(listener.accept()?.0, &key(server), ControlRole::Server)?;
            let request: String = channel.receive()?;
            channel.send(&"fine")?;
            Ok::<_, Error>(request)
        });
        let mut channel = ControlChannel::open(
            TcpStream::connect(address)?,
            &key(client),
            ControlRole::Client,
        )?;
        channel.send(&"how are you?")?;
        let response = channel.receive();
        Ok((responder.join().expect("it does not panic")?, response?))
    }

    #[test]
    fn a_peer_without_the_secret_is_rejected() {
        assert_eq!(
            exchange(b"one", b"one").unwrap(),
            ("how are you?".into(), "fine".into())
        );
        assert!(
            exchange(b"one", b"other")
                .unwrap_err()
                .to_string()
                .contains("secret")
        );
    }
}
