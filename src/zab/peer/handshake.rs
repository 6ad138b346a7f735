//! The peer handshake. Both sides introduce themselves and then prove that they know the peer
//! secret, the dialler first. The proofs and session keys cover both Hello messages, including
//! their nonces, so they cannot be replayed on another connection.
//!
//! ```text
//! dialler ── Hello ──> listener ── Hello ──> dialler ── Proof ──> listener ── Proof ──> dialler
//!
//! Hello 80    "FLNK" | reads u16 | uses u16 | flags u16 | from u16 | to u16 | 0 u16 | cluster u128 | run id u128 | nonce 32
//! Proof 68    "FPRF" | MAC 32 | MAC 32 with the old secret, or the first MAC repeated
//! Refusal 8   "FREF" | code u16 | 0 u16; may replace any other message and ends the connection
//! ```
//! The listener sends its proof only after verifying the dialler's, so connecting yields no
//! material for guessing the secret. With a secret or certificates, the handshake runs inside TLS
//! and is bound to that session. It never reads past its last message.
//!
//! The listener's Hello may carry an [`IdVerdict`]. The handshake then completes, which
//! authenticates it, but neither side keeps the link.

use super::duplicates::{IdHolders, IdVerdict};
use super::lineage::supersedes;
use super::mac::{FrameMac, SessionKeys};
use super::refusal::HandshakeRefusal;
use super::secret::PeerSecretKey;
use falconer_auth::tls::BadCertificate;
use falconer_wire::link_version;
use falconer_wire::members::NO_SERVER;

const HELLO: &[u8; 4] = b"FLNK";
const PROOF: &[u8; 4] = b"FPRF";
const REFUSAL: &[u8; 4] = b"FREF";
const HELLO_BYTES: usize = 80;
const PROOF_BYTES: usize = 68;
const REFUSAL_BYTES: usize = 8;
/// Maximum number of bytes read from an unauthenticated peer.
pub const HANDSHAKE_BYTES_MAX: usize = HELLO_BYTES + PROOF_BYTES;

const HAS_HISTORY: u16 = 1;
const HAS_SECRET: u16 = 2;
/// The dialler wants no link, only an [`IdVerdict`].
const PROBES: u16 = 4;
/// Two bits hold the listener's [`IdVerdict`], or 0.
const VERDICT_SHIFT: u16 = 3;

/// A server's description of itself in its Hello.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PeerHello {
    pub server: u16,
    pub cluster: u128,
    /// True if it holds data. Otherwise `cluster` is not compared.
    pub has_history: bool,
    /// Random, and different after every restart.
    pub run_id: u128,
    /// The [data format](falconer_wire::data_format) that it believes its ensemble uses.
    pub uses: u16,
    /// Its [`link_version`], which also says which data formats it reads.
    pub reads: u16,
}

/// The result of a successful handshake.
pub struct HandshakeOutcome {
    pub peer: PeerHello,
    pub keys: SessionKeys,
}

/// Properties of the TLS session that carries a handshake.
pub struct TlsBinding {
    /// The channel binding, known only to the two ends.
    pub binding: [u8; 32],
    /// The ids that the peer's certificate is valid for.
    pub vouched: Result<Vec<u16>, BadCertificate>,
}

/// First bytes of a TLS handshake record and of an alert record.
const TLS_RECORDS: [[u8; 2]; 2] = [[0x16, 3], [0x15, 3]];

enum HandshakeRole {
    Dials {
        peer: u16,
    },
    Listens {
        known: Vec<u16>,
        takes_new: bool,
        unreachable: Vec<u16>,
    },
}

/// The state machine for one side of a handshake.
pub struct PeerHandshake {
    role: HandshakeRole,
    me: PeerHello,
    secret: PeerSecretKey,
    nonce: [u8; 32],
    within: Option<TlsBinding>,
    /// The Hello messages exchanged so far.
    own: [u8; HELLO_BYTES],
    theirs: Option<(PeerHello, [u8; HELLO_BYTES])>,
    input: Vec<u8>,
    holders: IdHolders,
    verdict: Option<IdVerdict>,
    is_superseded: bool,
}

fn hello(
    me: &PeerHello,
    to: u16,
    secret: &PeerSecretKey,
    nonce: &[u8; 32],
    flags: u16,
) -> [u8; HELLO_BYTES] {
    let flags = flags
        | if me.has_history { HAS_HISTORY } else { 0 }
        | if secret.is_shared() { HAS_SECRET } else { 0 };
    let mut bytes = [0; HELLO_BYTES];
    bytes[0..4].copy_from_slice(HELLO);
    for (at, field) in [me.reads, me.uses, flags, me.server, to]
        .into_iter()
        .enumerate()
    {
        bytes[4 + 2 * at..6 + 2 * at].copy_from_slice(&field.to_le_bytes());
    }
    bytes[16..32].copy_from_slice(&me.cluster.to_le_bytes());
    bytes[32..48].copy_from_slice(&me.run_id.to_le_bytes());
    bytes[48..80].copy_from_slice(nonce);
    bytes
}

fn u16_at(bytes: &[u8], at: usize) -> u16 {
    u16::from_le_bytes(bytes[at..at + 2].try_into().expect("two bytes"))
}

fn u128_at(bytes: &[u8], at: usize) -> u128 {
    u128::from_le_bytes(bytes[at..at + 16].try_into().expect("sixteen bytes"))
}

impl PeerHandshake {
    /// Starts a handshake with `peer` and appends the first message to `out`. `nonce` must be
    /// random.
    pub fn dial(
        me: PeerHello,
        peer: u16,
        secret: PeerSecretKey,
        nonce: [u8; 32],
        out: &mut Vec<u8>,
    ) -> PeerHandshake {
        PeerHandshake::new(HandshakeRole::Dials { peer }, me, secret, nonce).greet(peer, 0, out)
    }

    /// Like [`PeerHandshake::dial`], but only asks `peer` whether another process holds this
    /// server's id.
    pub fn probe(
        me: PeerHello,
        peer: u16,
        secret: PeerSecretKey,
        nonce: [u8; 32],
        out: &mut Vec<u8>,
    ) -> PeerHandshake {
        PeerHandshake::new(HandshakeRole::Dials { peer }, me, secret, nonce)
            .greet(peer, PROBES, out)
    }

    fn new(
        role: HandshakeRole,
        me: PeerHello,
        secret: PeerSecretKey,
        nonce: [u8; 32],
    ) -> PeerHandshake {
        let own = [0; HELLO_BYTES];
        let holders = IdHolders::default();
        PeerHandshake {
            role,
            me,
            secret,
            nonce,
            within: None,
            own,
            theirs: None,
            input: Vec::new(),
            holders,
            verdict: None,
            is_superseded: false,
        }
    }

    fn greet(mut self, peer: u16, flags: u16, out: &mut Vec<u8>) -> PeerHandshake {
        self.send_hello(peer, flags, out);
        self
    }

    fn send_hello(&mut self, peer: u16, flags: u16, out: &mut Vec<u8>) {
        self.own = hello(&self.me, peer, &self.secret, &self.nonce, flags);
        out.extend_from_slice(&self.own);
    }

    /// Starts the handshake of an accepted connection. Only the ids in `known` are accepted.
    pub fn listen(
        me: PeerHello,
        known: Vec<u16>,
        secret: PeerSecretKey,
        nonce: [u8; 32],
    ) -> PeerHandshake {
        PeerHandshake::new(
            HandshakeRole::Listens {
                known,
                takes_new: false,
                unreachable: Vec::new(),
            },
            me,
            secret,
            nonce,
        )
    }

    /// Like [`PeerHandshake::listen`], but also accepts unknown ids. The caller must ensure that
    /// the credentials imply admission.
    pub fn listen_to_new(
        me: PeerHello,
        known: Vec<u16>,
        secret: PeerSecretKey,
        nonce: [u8; 32],
    ) -> PeerHandshake {
        PeerHandshake::new(
            HandshakeRole::Listens {
                known,
                takes_new: true,
                unreachable: Vec::new(),
            },
            me,
            secret,
            nonce,
        )
    }

    /// Tells a listener which processes have links with it.
    pub fn set_holders(&mut self, holders: IdHolders) {
        self.holders = holders;
    }

    /// After a successful handshake, returns the reason why the connection must not be used as a
    /// link.
    pub fn id_verdict(&self) -> Option<IdVerdict> {
        self.verdict
    }

    /// Lets these peers dial although their ids are lower, because this server cannot reach them.
    pub fn accept_from_unreachable(&mut self, peers: Vec<u16>) {
        if let HandshakeRole::Listens { unreachable, .. } = &mut self.role {
            *unreachable = peers;
        }
    }

    /// Binds the handshake to a TLS session. Must be called before [`PeerHandshake::receive`].
    pub fn within(&mut self, session: TlsBinding) {
        self.within = Some(session);
    }

    /// Returns the maximum number of bytes to read next.
    pub fn wanted(&self) -> usize {
        self.step_bytes() - self.input.len()
    }

    /// Returns the length of the next message, as far as its first bytes determine it.
    fn step_bytes(&self) -> usize {
        match self.input.first_chunk::<4>() {
            Some(HELLO) => HELLO_BYTES,
            Some(PROOF) => PROOF_BYTES,
            _ => REFUSAL_BYTES,
        }
    }

    /// Returns the unverified id in the peer's Hello, once it has arrived.
    pub fn claimed(&self) -> Option<u16> {
        self.theirs.as_ref().map(|(theirs, _)| theirs.server)
    }

    /// Returns the refusal that is due if both servers have data, and the peer's Hello claims
    /// another cluster.
    pub fn cluster_mismatch(&self) -> Option<HandshakeRefusal> {
        let (peer, _) = self.theirs.as_ref()?;
        let differs = peer.has_history && self.me.has_history && peer.cluster != self.me.cluster;
        differs.then_some(HandshakeRefusal::Cluster {
            ours: self.me.cluster,
            theirs: peer.cluster,
        })
    }

    /// After a refused handshake, returns this server's cluster id if the peer has proved that its
    /// ensemble supersedes that one.
    pub fn superseded_cluster(&self) -> Option<u128> {
        self.is_superseded.then_some(self.me.cluster)
    }

    /// Consumes at most [`PeerHandshake::wanted`] bytes and appends any response, including a
    /// refusal, to `out`.
    pub fn receive(
        &mut self,
        bytes: &[u8],
        out: &mut Vec<u8>,
    ) -> Result<Option<HandshakeOutcome>, HandshakeRefusal> {
        assert!(
            bytes.len() <= self.wanted(),
            "the caller reads at most `wanted` bytes"
        );
        self.input.extend_from_slice(bytes);
        let result = self.step(out);
        if let Err(refusal) = result
            && let Some(code) = refusal.code()
        {
            out.extend_from_slice(REFUSAL);
            out.extend_from_slice(&code.to_le_bytes());
            out.extend_from_slice(&[0; 2]);
        }
        result
    }

    fn step(&mut self, out: &mut Vec<u8>) -> Result<Option<HandshakeOutcome>, HandshakeRefusal> {
        let expected = if self.theirs.is_none() { HELLO } else { PROOF };
        let seen = self.input.len().min(4);
        if self.input[..seen] != expected[..seen] && self.input[..seen] != REFUSAL[..seen] {
            let is_tls = self.within.is_none()
                && TLS_RECORDS
                    .iter()
                    .any(|start| self.input.starts_with(start));
            return Err(if is_tls {
                HandshakeRefusal::Encrypted
            } else {
                HandshakeRefusal::Stranger
            });
        }
        if self.wanted() > 0 {
            return Ok(None);
        }
        let input = std::mem::take(&mut self.input);
        match input.first_chunk::<4>() {
            Some(HELLO) => self
                .hello(input.as_slice().try_into().expect("a whole Hello"), out)
                .map(|()| None),
            Some(PROOF) => self
                .proof(
                    input[4..].as_chunks().0.try_into().expect("a whole Proof"),
                    out,
                )
                .map(Some),
            _ => Err(HandshakeRefusal::from_code(u16_at(&input, 4))),
        }
    }

    fn hello(
        &mut self,
        bytes: &[u8; HELLO_BYTES],
        out: &mut Vec<u8>,
    ) -> Result<(), HandshakeRefusal> {
        let reads = u16_at(bytes, 4);
        let uses = u16_at(bytes, 6);
        let flags = u16_at(bytes, 8);
        let to = u16_at(bytes, 12);
        if reads < link_version::OLDEST {
            return Err(HandshakeRefusal::NoLeases);
        }
        if reads < self.me.uses {
            return Err(HandshakeRefusal::TooOld {
                reads,
                uses: self.me.uses,
            });
        }
        if uses > self.me.reads {
            return Err(HandshakeRefusal::TooNew {
                uses,
                reads: self.me.reads,
            });
        }
        let server = u16_at(bytes, 10);
        let cluster = u128_at(bytes, 16);
        let has_history = flags & HAS_HISTORY != 0;
        let run_id = u128_at(bytes, 32);
        let theirs = PeerHello {
            server,
            cluster,
            has_history,
            run_id,
            uses,
            reads,
        };
        self.theirs = Some((theirs, *bytes));
        // First, so that every later refusal concerns a peer with a trusted server certificate.
        if let Some(TlsBinding {
            vouched: Err(bad), ..
        }) = &self.within
        {
            return Err(HandshakeRefusal::Certificate(*bad));
        }
        self.verdict = match self.role {
            HandshakeRole::Listens { .. } => self
                .holders
                .verdict(server, run_id)
                .or((flags & PROBES != 0).then_some(IdVerdict::Free)),
            HandshakeRole::Dials { .. } => [IdVerdict::Free, IdVerdict::Held, IdVerdict::InUse]
                .into_iter()
                .find(|verdict| flags >> VERDICT_SHIFT & 3 == *verdict as u16),
        };
        self.check_ids(server, to)?;
        self.check_certificate_name(server)?;
        match (self.secret.is_shared(), flags & HAS_SECRET != 0) {
            (true, false) => return Err(HandshakeRefusal::SecretMissing),
            (false, true) => return Err(HandshakeRefusal::SecretUnexpected),
            _ => {}
        }
        match self.role {
            HandshakeRole::Listens { .. } => self.send_hello(
                server,
                self.verdict.map_or(0, |verdict| verdict as u16) << VERDICT_SHIFT,
                out,
            ),
            HandshakeRole::Dials { .. } => self.prove(out),
        }
        Ok(())
    }

    /// Checks both ids and the direction of the connection.
    fn check_ids(&self, from: u16, to: u16) -> Result<(), HandshakeRefusal> {
        let me = self.me.server;
        match &self.role {
            HandshakeRole::Dials { peer, .. } if from != *peer => {
                Err(HandshakeRefusal::NotDialled {
                    wanted: *peer,
                    found: from,
                })
            }
            _ if to != me => Err(HandshakeRefusal::NotMe(to)),
            _ if from == me => Err(HandshakeRefusal::Mine(from)),
            // An unknown server may dial in either direction, because no member dials it.
            _ if self.is_accepted_unknown(from) => Ok(()),
            HandshakeRole::Listens { known, .. } if !known.contains(&from) => {
                Err(HandshakeRefusal::Unknown(from))
            }
            HandshakeRole::Listens { unreachable, .. }
                if from < me && !unreachable.contains(&from) && self.verdict.is_none() =>
            {
                Err(HandshakeRefusal::Direction(from))
            }
            _ => Ok(()),
        }
    }

    /// Returns true if `from` is unknown and may continue. One of another cluster may, because its
    /// proof leads to a more useful refusal.
    fn is_accepted_unknown(&self, from: u16) -> bool {
        let HandshakeRole::Listens {
            known, takes_new, ..
        } = &self.role
        else {
            return false;
        };
        !known.contains(&from)
            && from != NO_SERVER
            && (*takes_new || self.cluster_mismatch().is_some())
    }

    fn check_certificate_name(&self, from: u16) -> Result<(), HandshakeRefusal> {
        match self.within.as_ref().map(|session| &session.vouched) {
            // An unknown server has no address to compare with. The link is verified again when the
            // membership lists it.
            Some(Ok(_)) if self.is_accepted_unknown(from) => Ok(()),
            Some(Ok(servers)) if !servers.contains(&from) => {
                Err(HandshakeRefusal::Certificate(BadCertificate::Name))
            }
            _ => Ok(()),
        }
    }

    /// Hashes both Hello messages, the dialler's first, and the channel binding.
    fn transcript(&self) -> [u8; 32] {
        let theirs = &self
            .theirs
            .as_ref()
            .expect("both Hello messages were exchanged")
            .1;
        let (first, second) = match self.role {
            HandshakeRole::Dials { .. } => (&self.own, theirs),
            HandshakeRole::Listens { .. } => (theirs, &self.own),
        };
        let binding = self
            .within
            .as_ref()
            .map_or(&[][..], |session| &session.binding);
        *blake3::Hasher::new()
            .update(first)
            .update(second)
            .update(binding)
            .finalize()
            .as_bytes()
    }

    /// Returns the labels of this side and of the peer in proofs.
    fn sides(&self) -> (&'static str, &'static str) {
        if matches!(self.role, HandshakeRole::Dials { .. }) {
            ("dials", "listens")
        } else {
            ("listens", "dials")
        }
    }

    fn prove(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(PROOF);
        for mac in &self.secret.prove(self.sides().0, &self.transcript()) {
            out.extend_from_slice(mac.as_bytes());
        }
    }

    fn proof(
        &mut self,
        macs: &[[u8; 32]; 2],
        out: &mut Vec<u8>,
    ) -> Result<HandshakeOutcome, HandshakeRefusal> {
        let transcript = self.transcript();
        self.secret = self
            .secret
            .matching_secret(self.sides().1, &transcript, macs)
            .ok_or(HandshakeRefusal::SecretWrong)?;
        let (peer, _) = self.theirs.expect("a Proof comes after a Hello");
        // Compared only after the proof, which authenticates the cluster id.
        let listens = matches!(self.role, HandshakeRole::Listens { .. });
        if let Some(refusal) = self.cluster_mismatch() {
            self.is_superseded = supersedes(self.me.cluster, peer.cluster);
            // The dialler stops only for a cluster id that is authenticated too.
            if listens && supersedes(peer.cluster, self.me.cluster) {
                self.prove(out);
            }
            return Err(refusal);
        }
        if listens {
            self.prove(out);
        }
        if self.within.is_some() {
            return Ok(HandshakeOutcome {
                peer,
                keys: SessionKeys {
                    send: FrameMac::within_tls(),
                    receive: FrameMac::within_tls(),
                },
            });
        }
        let towards_listener = FrameMac::new(
            self.secret
                .session_key("falconer peer link 1: from who dialled", &transcript),
        );
        let towards_dialler = FrameMac::new(
            self.secret
                .session_key("falconer peer link 1: to who dialled", &transcript),
        );
        let keys = match self.role {
            HandshakeRole::Dials { .. } => SessionKeys {
                send: towards_listener,
                receive: towards_dialler,
            },
            HandshakeRole::Listens { .. } => SessionKeys {
                send: towards_dialler,
                receive: towards_listener,
            },
        };
        Ok(HandshakeOutcome { peer, keys })
    }
}
