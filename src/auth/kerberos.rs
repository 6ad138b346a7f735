//! The SASL GSSAPI mechanism (RFC 4752).
//!
//! Kerberos tokens are exchanged until the client is authenticated. The server then offers no
//! security layer, and the client must accept that. A library interprets the tokens. The client's
//! authorization id is ignored; only its authenticated principal counts.

/// The first byte of the first token, which distinguishes GSSAPI from other mechanisms.
pub const FIRST_BYTE: u8 = 0x60;
/// The security layer without signing or encryption. The three bytes after it are a buffer size,
/// which is then unused.
pub(crate) const NO_PROTECTION: u8 = 1;
const OFFER: [u8; 4] = [NO_PROTECTION, 1, 0, 0];

/// A GSSAPI security context for one client. Error strings are meant for the log.
pub trait GssMechanism {
    /// Processes the client's next token. Returns a token for the client, possibly empty, and the
    /// principal once it is authenticated.
    fn accept(&mut self, token: &[u8]) -> Result<(Vec<u8>, Option<String>), String>;
    fn wrap(&mut self, text: &[u8]) -> Result<Vec<u8>, String>;
    fn unwrap(&mut self, token: &[u8]) -> Result<Vec<u8>, String>;
}

/// The result of processing a token.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum KerberosStep {
    /// Send this token to the client and continue.
    Say(Vec<u8>),
    /// The client is authenticated: its principal, or the id mapped from it.
    Known(String),
    /// Authentication failed for this reason.
    Refused(String),
}

enum KerberosStage {
    Accepting,
    /// The server sent the last context token, and the client must request the offer.
    Accepted(String),
    Offered(String),
}

/// The exchange with one client.
pub struct KerberosExchange<M> {
    mechanism: M,
    stage: KerberosStage,
}

impl<M: GssMechanism> KerberosExchange<M> {
    pub fn new(mechanism: M) -> KerberosExchange<M> {
        KerberosExchange {
            mechanism,
            stage: KerberosStage::Accepting,
        }
    }

    /// Processes the client's next token. The exchange is over unless the result is
    /// [`KerberosStep::Say`].
    pub fn step(&mut self, token: &[u8]) -> KerberosStep {
        self.answer(token).unwrap_or_else(KerberosStep::Refused)
    }

    fn answer(&mut self, token: &[u8]) -> Result<KerberosStep, String> {
        match std::mem::replace(&mut self.stage, KerberosStage::Accepting) {
            KerberosStage::Accepting => match self.mechanism.accept(token)? {
                // Without mutual authentication, the offer follows at once.
                (answer, Some(client)) if answer.is_empty() => self.offer(client),
                (answer, client) => {
                    self.stage = client.map_or(KerberosStage::Accepting, KerberosStage::Accepted);
                    Ok(KerberosStep::Say(answer))
                }
            },
            KerberosStage::Accepted(client) if token.is_empty() => self.offer(client),
            KerberosStage::Accepted(_) => {
                Err("expected an empty token before the security layer offer".into())
            }
            KerberosStage::Offered(client) => match self.mechanism.unwrap(token)?.split_first() {
                Some((&NO_PROTECTION, rest)) if rest.len() >= 3 => Ok(KerberosStep::Known(client)),
                _ => Err("the client requested a security layer that was not offered".into()),
            },
        }
    }

    fn offer(&mut self, client: String) -> Result<KerberosStep, String> {
        self.stage = KerberosStage::Offered(client);
        self.mechanism.wrap(&OFFER).map(KerberosStep::Say)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A mock mechanism: the token is the client's name in plain text, and wrapping appends `!`.
    struct Plain {
        proves_itself: bool,
    }

    impl GssMechanism for Plain {
        fn accept(&mut self, token: &[u8]) -> Result<(Vec<u8>, Option<String>), String> {
            let name = token.strip_prefix(&[FIRST_BYTE]).ok_or("not one of ours")?;
            let proof = if self.proves_itself {
                b"me".to_vec()
            } else {
                Vec::new()
            };
            Ok((proof, Some(String::from_utf8_lossy(name).into_owned())))
        }

        fn wrap(&mut self, text: &[u8]) -> Result<Vec<u8>, String> {
            Ok([text, b"!"].concat())
        }

        fn unwrap(&mut self, token: &[u8]) -> Result<Vec<u8>, String> {
            token
                .strip_suffix(b"!")
                .map(<[u8]>::to_vec)
                .ok_or_else(|| "not wrapped".into())
        }
    }

    fn offer() -> KerberosStep {
        KerberosStep::Say(b"\x01\x01\x00\x00!".to_vec())
    }

    #[test]
    fn the_java_client_skips_mutual_authentication() {
        let mut exchange = KerberosExchange::new(Plain {
            proves_itself: false,
        });
        assert_eq!(exchange.step(b"`alice@R"), offer());
        assert_eq!(
            exchange.step(b"\x01\0\0\0root@R!"),
            KerberosStep::Known("alice@R".into())
        );
    }

    #[test]
    fn kazoo_uses_mutual_authentication() {
        let mut exchange = KerberosExchange::new(Plain {
            proves_itself: true,
        });
        assert_eq!(
            exchange.step(b"`alice@R"),
            KerberosStep::Say(b"me".to_vec())
        );
        assert_eq!(exchange.step(b""), offer());
        assert_eq!(
            exchange.step(b"\x01\x01\0\0!"),
            KerberosStep::Known("alice@R".into())
        );
    }

    #[test]
    fn other_exchanges_are_refused() {
        let refused = |proves_itself, tokens: &[&[u8]]| {
            let mut exchange = KerberosExchange::new(Plain { proves_itself });
            let last = tokens
                .iter()
                .map(|token| exchange.step(token))
                .last()
                .unwrap();
            assert!(
                matches!(last, KerberosStep::Refused(_)),
                "{tokens:?}: {last:?}"
            );
        };
        refused(false, &[b""]);
        refused(false, &[b"`alice@R", b"\x02\0\0\0!"]);
        refused(false, &[b"`alice@R", b"\x01\0!"]);
        refused(false, &[b"`alice@R", b"\x01\0\0\0"]);
        refused(true, &[b"`alice@R", b"\x01\0\0\0!"]);
        refused(true, &[b"`alice@R", b"x", b""]);
    }
}
