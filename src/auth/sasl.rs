//! The SASL DIGEST-MD5 mechanism (RFC 2831) as ZooKeeper implements it: a challenge with a nonce, a
//! response that proves the password, and a proof in return. Each nonce is used once.
//!
//! The mechanism is weak: an eavesdropper on a plaintext connection can guess passwords offline.

use crate::digest::same_secret;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use md5::{Digest, Md5};
use std::fmt;

const REALM: &str = "zk-sasl-md5";
const DIGEST_URI: &[u8] = b"zookeeper/zk-sasl-md5";
/// A typical response is about 300 bytes.
const RESPONSE_BYTES_MAX: usize = 4096;
const NONCE_BYTES: usize = 24;

/// User names and their passwords.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct SaslUsers(pub Vec<(String, String)>);

impl fmt::Debug for SaslUsers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list()
            .entries(self.0.iter().map(|(name, _)| name))
            .finish()
    }
}

/// A challenge that awaits its response.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DigestChallenge {
    nonce: String,
}

impl DigestChallenge {
    /// `entropy` must be unpredictable and never reused.
    pub fn new(entropy: &[u8; NONCE_BYTES]) -> DigestChallenge {
        DigestChallenge {
            nonce: STANDARD.encode(entropy),
        }
    }

    /// Returns the token to send to the client.
    pub fn token(&self) -> Vec<u8> {
        format!(
            "realm=\"{REALM}\",nonce=\"{}\",charset=utf-8,algorithm=md5-sess",
            self.nonce
        )
        .into_bytes()
    }

    /// Verifies the client's response. On success, returns the user name and the token that proves
    /// the server also knows the password. The authorization id (authzid) is part of the proof and
    /// otherwise ignored.
    pub fn check(self, users: &SaslUsers, response: &[u8]) -> Option<(String, Vec<u8>)> {
        let fields = DigestMd5Fields::read(response)?;
        let is_for_us = fields.get("nonce") == Some(self.nonce.as_bytes())
            && fields.get("nc") == Some(b"00000001")
            && fields.get("qop").is_none_or(|qop| qop == b"auth")
            && fields.get("realm") == Some(REALM.as_bytes())
            && fields.get("digest-uri") == Some(DIGEST_URI);
        let user = std::str::from_utf8(fields.get("username")?).ok()?;
        let given = fields.get("response")?;
        let known = users.0.iter().find(|(name, _)| name == user);
        // Do the same work for an unknown user, so that timing does not reveal which names exist.
        let password = known.map_or("", |(_, password)| password);
        // The Java and Cyrus clients hash text as Latin-1 where possible; others use UTF-8.
        let encodings = [
            Some([user.as_bytes().to_vec(), password.as_bytes().to_vec()]),
            latin1(user).zip(latin1(password)).map(<[_; 2]>::from),
        ];
        let proof = encodings
            .into_iter()
            .flatten()
            .map(|[user, password]| fields.secret(&user, &password))
            .find(|secret| {
                let expected = fields.proof(secret, b"AUTHENTICATE:");
                same_secret(expected.as_bytes(), given)
            })?;
        let answer = format!("rspauth={}", fields.proof(&proof, b":"));
        (is_for_us && known.is_some()).then(|| (user.to_owned(), answer.into_bytes()))
    }
}

/// The client side: returns the response to a challenge, and the proof expected from the server.
/// `cnonce` must be unpredictable. Returns `None` if the challenge is not from a
/// ZooKeeper-compatible server.
pub fn respond(
    challenge: &[u8],
    user: &str,
    password: &str,
    cnonce: &str,
) -> Option<(Vec<u8>, Vec<u8>)> {
    let asked = DigestMd5Fields::read(challenge)?;
    let quoted = |text: &str| text.replace('\\', r"\\").replace('"', "\\\"");
    let nonce = quoted(std::str::from_utf8(asked.get("nonce")?).ok()?);
    let mut response = format!(
        "charset=utf-8,username=\"{}\",realm=\"{REALM}\",nonce=\"{nonce}\",nc=00000001,cnonce=\"{cnonce}\",\
         digest-uri=\"zookeeper/{REALM}\",maxbuf=65536,qop=auth",
        quoted(user)
    )
    .into_bytes();
    let fields = DigestMd5Fields::read(&response)?;
    // The encoding that the Java server expects.
    let text = latin1(user)
        .zip(latin1(password))
        .unwrap_or_else(|| (user.into(), password.into()));
    let secret = fields.secret(&text.0, &text.1);
    response.extend(format!(",response={}", fields.proof(&secret, b"AUTHENTICATE:")).into_bytes());
    Some((
        response,
        format!("rspauth={}", fields.proof(&secret, b":")).into_bytes(),
    ))
}

/// Returns the user name claimed in a response.
pub fn user_of(response: &[u8]) -> Option<String> {
    String::from_utf8(DigestMd5Fields::read(response)?.get("username")?.to_vec()).ok()
}

fn latin1(text: &str) -> Option<Vec<u8>> {
    text.chars()
        .map(|c| u8::try_from(u32::from(c)).ok())
        .collect()
}

fn hex(sum: impl AsRef<[u8]>) -> String {
    sum.as_ref()
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect()
}

/// The fields of a token: comma-separated `name=value` pairs with plain or quoted values.
struct DigestMd5Fields(Vec<(String, Vec<u8>)>);

impl DigestMd5Fields {
    fn read(response: &[u8]) -> Option<DigestMd5Fields> {
        if response.len() > RESPONSE_BYTES_MAX {
            return None;
        }
        let mut fields = Vec::new();
        let mut rest = response;
        while !rest.is_empty() {
            let end = rest.iter().position(|&byte| byte == b'=')?;
            let name = std::str::from_utf8(&rest[..end])
                .ok()?
                .trim()
                .to_ascii_lowercase();
            let (value, after) = value(&rest[end + 1..])?;
            // Reject duplicate fields, which two parsers could interpret differently.
            if fields.iter().any(|(known, _)| *known == name) {
                return None;
            }
            fields.push((name, value));
            rest = after;
        }
        Some(DigestMd5Fields(fields))
    }

    fn get(&self, name: &str) -> Option<&[u8]> {
        self.0
            .iter()
            .find(|(known, _)| known == name)
            .map(|(_, value)| &**value)
    }

    /// Returns the hash of the RFC's `A1`, which requires the password.
    fn secret(&self, user: &[u8], password: &[u8]) -> String {
        let first = Md5::digest([user, REALM.as_bytes(), password].join(&b':'));
        let of = |name| self.get(name).unwrap_or_default();
        let mut sum = Md5::new()
            .chain_update(first)
            .chain_update(b":")
            .chain_update(of("nonce"))
            .chain_update(b":")
            .chain_update(of("cnonce"));
        if let Some(authzid) = self.get("authzid") {
            sum = sum.chain_update(b":").chain_update(authzid);
        }
        hex(sum.finalize())
    }

    /// Returns the client's or the server's proof, depending on `method`.
    fn proof(&self, secret: &str, method: &[u8]) -> String {
        let second = hex(Md5::digest([method, DIGEST_URI].concat()));
        let of = |name| self.get(name).unwrap_or_default();
        hex(Md5::digest(
            [
                secret.as_bytes(),
                of("nonce"),
                of("nc"),
                of("cnonce"),
                b"auth",
                second.as_bytes(),
            ]
            .join(&b':'),
        ))
    }
}

/// Parses the value at the start of `text`. Returns it and the text after the following comma.
fn value(text: &[u8]) -> Option<(Vec<u8>, &[u8])> {
    let Some(quoted) = text.strip_prefix(b"\"") else {
        let end = text
            .iter()
            .position(|&byte| byte == b',')
            .unwrap_or(text.len());
        return Some((
            text[..end].trim_ascii().to_vec(),
            text.get(end + 1..).unwrap_or_default(),
        ));
    };
    let mut value = Vec::new();
    let mut bytes = quoted.iter().enumerate();
    while let Some((at, &byte)) = bytes.next() {
        match byte {
            b'\\' => value.push(*bytes.next()?.1),
            b'"' => {
                let after = quoted[at + 1..].trim_ascii_start();
                return match after.split_first() {
                    None => Some((value, after)),
                    Some((b',', rest)) => Some((value, rest)),
                    Some(_) => None,
                };
            }
            _ => value.push(byte),
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn users() -> SaslUsers {
        SaslUsers(vec![
            ("bob".into(), "bobsecret".into()),
            ("zoë".into(), "geheimnüs".into()),
        ])
    }

    fn challenge(nonce: &str) -> DigestChallenge {
        DigestChallenge {
            nonce: nonce.into(),
        }
    }

    /// Uses an exchange between the Java client and a ZooKeeper server.
    #[test]
    fn a_captured_java_exchange_is_verified() {
        let response = b"charset=utf-8,username=\"bob\",realm=\"zk-sasl-md5\",\
                         nonce=\"abGB6NMto90wBnUqd49eznqxWfc1mXJWKvOz/pXJ\",nc=00000001,\
                         cnonce=\"mDImdWU1ebWre5lVuyN05BxwpiVVVN9zb0pt9+AY\",\
                         digest-uri=\"zookeeper/zk-sasl-md5\",maxbuf=65536,\
                         response=4587c523225c87818813b1ea7c0b58f6,qop=auth,authzid=\"bob\"";
        let sent = challenge("abGB6NMto90wBnUqd49eznqxWfc1mXJWKvOz/pXJ");
        let (user, answer) = sent.clone().check(&users(), response).unwrap();
        assert_eq!(
            (&*user, &*answer),
            ("bob", &b"rspauth=0362f937e17d9f6938da9137c76ea930"[..])
        );
        assert_eq!(challenge("another").check(&users(), response), None);
        assert_eq!(
            sent.clone()
                .check(&SaslUsers(vec![("bob".into(), "wrong".into())]), response),
            None
        );
        assert_eq!(
            sent.check(
                &SaslUsers(vec![("eve".into(), "bobsecret".into())]),
                response
            ),
            None
        );
    }

    #[test]
    fn kazoos_response_has_no_authzid() {
        let nonce = "bBc7AxrUS182eA2eeTfzXDYGq3KJsKu9VV3s42Ef";
        let response = format!(
            "username=\"bob\",realm=\"zk-sasl-md5\",nonce=\"{nonce}\",cnonce=\"5245485580508894\",nc=00000001,qop=auth,\
             digest-uri=\"zookeeper/zk-sasl-md5\",response=83147d4d162da727b5272f688891c970,charset=utf-8"
        );
        let (_, answer) = challenge(nonce)
            .check(&users(), response.as_bytes())
            .unwrap();
        assert_eq!(answer, b"rspauth=8b470bb14b1a19b87b8ffb93884a05ba");
        for (from, to) in [
            ("nc=00000001", "nc=00000002"),
            ("realm=\"zk", "realm=\"xk"),
            ("qop=auth", "qop=auth-int"),
            ("charset", "nc"),
        ] {
            assert_eq!(
                challenge(nonce).check(&users(), response.replace(from, to).as_bytes()),
                None,
                "{to}"
            );
        }
    }

    /// Builds the response of a client that hashes the name and password as these bytes.
    fn response(nonce: &str, user: &[u8], password: &[u8]) -> Vec<u8> {
        let text = format!(
            "username=\"zoë\",realm=\"{REALM}\",nonce=\"{nonce}\",cnonce=\"c\",nc=00000001,\
             digest-uri=\"zookeeper/{REALM}\""
        );
        let fields = DigestMd5Fields::read(text.as_bytes()).unwrap();
        let proof = fields.proof(&fields.secret(user, password), b"AUTHENTICATE:");
        format!("{text},response={proof}").into_bytes()
    }

    #[test]
    fn credentials_may_be_hashed_as_utf8_or_latin1() {
        let utf8 = response("n", "zoë".as_bytes(), "geheimnüs".as_bytes());
        let old = response("n", &latin1("zoë").unwrap(), &latin1("geheimnüs").unwrap());
        assert_ne!(utf8, old);
        assert_eq!(challenge("n").check(&users(), &utf8).unwrap().0, "zoë");
        assert_eq!(challenge("n").check(&users(), &old).unwrap().0, "zoë");
        assert_eq!(
            challenge("n").check(&users(), &response("n", b"zoe", b"x")),
            None
        );
    }

    #[test]
    fn client_and_server_complete_the_exchange() {
        for (user, password) in [
            ("bob", "bobsecret"),
            ("zoë", "geheimnüs"),
            ("a\"b\\", "東京"),
        ] {
            let known = SaslUsers(vec![(user.into(), password.into())]);
            let sent = challenge("n");
            let (response, proof) = respond(&sent.token(), user, password, "c").unwrap();
            assert_eq!(
                sent.clone().check(&known, &response),
                Some((user.into(), proof))
            );
            let (guessed, _) = respond(&sent.token(), user, "guessed", "c").unwrap();
            assert_eq!(sent.check(&known, &guessed), None);
        }
        assert_eq!(respond(b"", "bob", "", "c"), None);
    }

    #[test]
    fn quoted_and_unquoted_fields_are_parsed() {
        let fields = DigestMd5Fields::read(b"a=\"x\\\"y,\" ,B = z ,c=").unwrap();
        assert_eq!(
            (fields.get("a"), fields.get("b"), fields.get("c")),
            (Some(&b"x\"y,"[..]), Some(&b"z"[..]), Some(&b""[..]))
        );
        for bad in ["a", "a=\"x", "a=\"x\"y", "a=\"x\\", "a=1,a=2"] {
            assert!(DigestMd5Fields::read(bad.as_bytes()).is_none(), "{bad}");
        }
    }
}
