//! Client side of SASL, with a password (DIGEST-MD5) or a Kerberos ticket (GSSAPI).
//!
//! Authentication is mutual: the exchange fails unless the server also proves its identity.

use crate::error::SessionError;
use falconer_auth::gssapi::GssInitiator;
use falconer_auth::sasl;
use falconer_wire::code::Code;
use falconer_wire::jute::{self, JuteReader};
use falconer_wire::request::opcode;
use falconer_wire::response::{self, ReplyHeader};

/// The token expected next from the server.
enum ExpectedToken {
    /// The DIGEST-MD5 challenge.
    Challenge {
        user: String,
        password: String,
        nonce: u128,
    },
    /// This value, which proves that the server knows the password.
    Proof(Vec<u8>),
    /// A GSSAPI context token.
    Ticket(GssInitiator),
    /// The GSSAPI security layer offer.
    Offer(GssInitiator),
    /// No token: only the final reply is outstanding.
    Nothing,
}

/// A SASL exchange. It must run right after the session handshake, before any other request.
pub struct SaslExchange {
    expected: ExpectedToken,
    /// The token to send next.
    token: Vec<u8>,
    xid: i32,
}

impl SaslExchange {
    /// Starts DIGEST-MD5. `nonce` must be random.
    pub fn password(user: &str, password: &str, nonce: u128) -> SaslExchange {
        SaslExchange {
            expected: ExpectedToken::Challenge {
                user: user.into(),
                password: password.into(),
                nonce,
            },
            token: Vec::new(),
            xid: 0,
        }
    }

    /// Starts GSSAPI with the server on `host`.
    pub fn kerberos(host: &str) -> Result<SaslExchange, SessionError> {
        let (expected, token) = step(GssInitiator::new(host).map_err(kerberos_error)?, &[])?;
        Ok(SaslExchange {
            expected,
            token,
            xid: 0,
        })
    }

    /// Returns the next request. Call it once at the start, and once after each reply that does not
    /// complete the exchange.
    pub fn next_frame(&mut self) -> Vec<u8> {
        self.xid += 1;
        let mut frame = vec![0; 4];
        jute::write_i32(&mut frame, self.xid);
        jute::write_i32(&mut frame, opcode::SASL);
        jute::write_buffer(&mut frame, Some(&self.token));
        response::end_frame(&mut frame, 0);
        frame
    }

    /// Processes a reply without its length prefix. Returns true when authentication is complete.
    pub fn on_reply(&mut self, reply: &[u8]) -> Result<bool, SessionError> {
        let mut reader = JuteReader::new(reply);
        match ReplyHeader::decode(&mut reader)?.err {
            Code::OK => {}
            code => return Err(SessionError::SaslRefused(code)),
        }
        let received = reader.buffer()?.unwrap_or_default();
        let failed = |reason| SessionError::Sasl(format!("--sasl: the server {reason}"));
        (self.expected, self.token) =
            match std::mem::replace(&mut self.expected, ExpectedToken::Nothing) {
                ExpectedToken::Challenge {
                    user,
                    password,
                    nonce,
                } => {
                    let (response, proof) =
                        sasl::respond(received, &user, &password, &format!("{nonce:032x}"))
                            .ok_or_else(|| {
                                failed("does not support password authentication (DIGEST-MD5)")
                            })?;
                    (ExpectedToken::Proof(proof), response)
                }
                ExpectedToken::Proof(proof) if received == proof => return Ok(true),
                ExpectedToken::Proof(_) => {
                    return Err(failed("failed to prove that it knows the password"));
                }
                ExpectedToken::Ticket(_) if received.is_empty() => {
                    return Err(kerberos_error(
                        "the server does not support Kerberos".into(),
                    ));
                }
                ExpectedToken::Ticket(initiator) => step(initiator, received)?,
                ExpectedToken::Offer(mut initiator) => (
                    ExpectedToken::Nothing,
                    initiator.choose(received).map_err(kerberos_error)?,
                ),
                ExpectedToken::Nothing => return Ok(true),
            };
        Ok(false)
    }
}

fn step(
    mut initiator: GssInitiator,
    received: &[u8],
) -> Result<(ExpectedToken, Vec<u8>), SessionError> {
    let (token, is_established) = initiator.step(received).map_err(kerberos_error)?;
    Ok((
        if is_established {
            ExpectedToken::Offer(initiator)
        } else {
            ExpectedToken::Ticket(initiator)
        },
        token,
    ))
}

fn kerberos_error(reason: String) -> SessionError {
    SessionError::Sasl(format!("--sasl kerberos: {reason}"))
}
