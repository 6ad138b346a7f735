//! Client side of SASL, with a password (DIGEST-MD5) or a Kerberos ticket (GSSAPI).
//!
//! Authentication is mutual: the exchange fails unless the server also proves its identity.

use crate::error::CliError;
use crate::secured::host;
use falconer_auth::gssapi::GssInitiator;
use falconer_auth::sasl;
use falconer_client::ProtocolError;
use falconer_runtime::config::SaslLogin;
use falconer_wire::code::Code;
use falconer_wire::jute::{self, JuteReader};
use falconer_wire::limits::SASL_TOKEN_BYTES_MAX;
use falconer_wire::request::opcode;
use falconer_wire::response::{self, ReplyHeader};
use std::io::{ErrorKind, Read, Write};

/// Size of the reply header, the token's length prefix and the largest token.
const REPLY_BYTES_MAX: usize = 20 + SASL_TOKEN_BYTES_MAX;

/// The token expected next from the server.
enum ExpectedToken {
    /// The DIGEST-MD5 challenge.
    Challenge { user: String, password: String },
    /// This value, which proves that the server knows the password.
    Proof(Vec<u8>),
    /// A GSSAPI context token.
    Ticket(GssInitiator),
    /// The GSSAPI security layer offer.
    Offer(GssInitiator),
    /// No token: only the final reply is outstanding.
    Nothing,
}

/// A SASL exchange, without I/O. It must run right after the session handshake, before any other request.
pub struct SaslClientExchange {
    awaited: ExpectedToken,
    xid: i32,
}

impl SaslClientExchange {
    /// Starts an exchange with `server` (`HOST` or `HOST:PORT`) and returns the first frame to send.
    pub fn begin(login: &SaslLogin, server: &str) -> Result<(SaslClientExchange, Vec<u8>), CliError> {
        let (awaited, token) = match login {
            SaslLogin::Password { user, password } => {
                (ExpectedToken::Challenge { user: user.clone(), password: password.clone() }, Vec::new())
            }
            SaslLogin::Kerberos => step(GssInitiator::new(host(server)).map_err(kerberos_error)?, &[])?,
        };
        let mut exchange = SaslClientExchange { awaited, xid: 0 };
        let first = exchange.frame(&token);
        Ok((exchange, first))
    }

    /// Processes a reply without its length prefix. Returns the next frame to send, or `None` when authentication is complete.
    pub fn answer(&mut self, reply: &[u8]) -> Result<Option<Vec<u8>>, CliError> {
        let mut reader = JuteReader::new(reply);
        match ReplyHeader::decode(&mut reader)?.err {
            Code::OK => {}
            code => return Err(CliError::Refused { code, path: "--sasl".into() }),
        }
        let said = reader.buffer()?.unwrap_or_default();
        let (awaited, token) = match std::mem::replace(&mut self.awaited, ExpectedToken::Nothing) {
            ExpectedToken::Challenge { user, password } => respond(said, &user, &password)?,
            ExpectedToken::Proof(proof) if said == proof => return Ok(None),
            ExpectedToken::Proof(_) => {
                return Err(CliError::Failed("--sasl: the server failed to prove that it knows the password".into()));
            }
            ExpectedToken::Ticket(_) if said.is_empty() => return Err(kerberos_error("the server does not support Kerberos".into())),
            ExpectedToken::Ticket(initiator) => step(initiator, said)?,
            ExpectedToken::Offer(mut initiator) => (ExpectedToken::Nothing, initiator.choose(said).map_err(kerberos_error)?),
            ExpectedToken::Nothing => return Ok(None),
        };
        self.awaited = awaited;
        Ok(Some(self.frame(&token)))
    }

    fn frame(&mut self, token: &[u8]) -> Vec<u8> {
        self.xid += 1;
        let mut frame = vec![0; 4];
        jute::write_i32(&mut frame, self.xid);
        jute::write_i32(&mut frame, opcode::SASL);
        jute::write_buffer(&mut frame, Some(token));
        response::end_frame(&mut frame, 0);
        frame
    }
}

fn respond(challenge: &[u8], user: &str, password: &str) -> Result<(ExpectedToken, Vec<u8>), CliError> {
    let mut entropy = [0; 16];
    getrandom::fill(&mut entropy).map_err(|error| CliError::Failed(format!("cannot generate random bytes: {error}")))?;
    let cnonce = format!("{:032x}", u128::from_ne_bytes(entropy));
    let answer = sasl::respond(challenge, user, password, &cnonce);
    let (response, proof) =
        answer.ok_or_else(|| CliError::Failed("--sasl: the server does not support password authentication (DIGEST-MD5)".into()))?;
    Ok((ExpectedToken::Proof(proof), response))
}

fn step(mut initiator: GssInitiator, said: &[u8]) -> Result<(ExpectedToken, Vec<u8>), CliError> {
    let (token, is_over) = initiator.step(said).map_err(kerberos_error)?;
    Ok((if is_over { ExpectedToken::Offer(initiator) } else { ExpectedToken::Ticket(initiator) }, token))
}

fn kerberos_error(why: String) -> CliError {
    CliError::Failed(format!("--sasl kerberos: {why}"))
}

/// Authenticates to `server`. The session handshake must be complete, with no request in flight.
pub fn log_in(login: &SaslLogin, stream: &mut (impl Read + Write), server: &str) -> Result<(), CliError> {
    let (mut exchange, first) = SaslClientExchange::begin(login, server)?;
    let mut next = Some(first);
    while let Some(frame) = next {
        stream.write_all(&frame)?;
        next = exchange.answer(&read_reply(stream)?)?;
    }
    Ok(())
}

fn read_reply(stream: &mut impl Read) -> Result<Vec<u8>, CliError> {
    let mut length = [0; 4];
    stream.read_exact(&mut length).map_err(closed)?;
    let length = i32::from_be_bytes(length);
    let believed = usize::try_from(length).ok().filter(|length| *length <= REPLY_BYTES_MAX).ok_or(ProtocolError::Length(length))?;
    let mut reply = vec![0; believed];
    stream.read_exact(&mut reply).map_err(closed)?;
    Ok(reply)
}

/// Treats a closed connection as an authentication failure, since that is how ZooKeeper rejects a login.
fn closed(error: std::io::Error) -> CliError {
    match error.kind() {
        ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset => CliError::Refused { code: Code::AUTH_FAILED, path: "--sasl".into() },
        _ => error.into(),
    }
}
