//! Replicated session state: the owning connection and the ephemeral nodes. Each session is an
//! eight-word heap record, indexed by id.
//!
//! Deadlines are not part of this state. The sequencer decides when a session expires.

use super::heap::{Heap, HeapHandle, HeapRef};
use super::ordered::HeapBTree;
use falconer_wire::txn::Origin;

const WORDS: usize = 8;

/// The replicated state of one session.
#[derive(Clone, Copy, Debug)]
pub struct SessionRecord {
    /// The negotiated timeout.
    pub timeout_ms: i32,
    /// Random bytes that a client must present to resume the session.
    pub password: [u8; 16],
    /// The connection that created the session or attached to it last.
    pub owner: Origin,
    /// Numbers of its ephemeral nodes.
    pub(super) nodes: HeapBTree<false>,
    pub(super) node_count: u32,
    pub(super) weight: u32,
}

impl SessionRecord {
    pub fn new(timeout_ms: i32, password: [u8; 16], owner: Origin) -> SessionRecord {
        SessionRecord {
            timeout_ms,
            password,
            owner,
            nodes: HeapBTree::default(),
            node_count: 0,
            weight: 0,
        }
    }

    pub(super) fn has_terms_of(&self, other: &SessionRecord) -> bool {
        let terms = |session: &SessionRecord| (session.timeout_ms, session.password, session.owner);
        terms(self) == terms(other)
    }

    /// Returns `other` with the nodes of this session.
    pub(super) fn with_terms_of(self, other: &SessionRecord) -> SessionRecord {
        SessionRecord {
            timeout_ms: other.timeout_ms,
            password: other.password,
            owner: other.owner,
            ..self
        }
    }

    /// Returns the number of ephemeral nodes that the session owns.
    pub fn ephemeral_count(&self) -> usize {
        self.node_count as usize
    }

    /// Returns the total [`super::path::weight`] of the session's ephemeral nodes.
    pub fn ephemeral_weight(&self) -> usize {
        self.weight as usize
    }

    fn read(words: &[u64]) -> SessionRecord {
        let low = words[1].to_le_bytes();
        let high = words[2].to_le_bytes();
        let mut password = [0; 16];
        password[..8].copy_from_slice(&low);
        password[8..].copy_from_slice(&high);
        let sequence = words[4] as u32;
        let boot = (words[4] >> 32) as u32;
        let owner = Origin {
            conn: words[3],
            sequence,
            boot,
            server: words[5] as u16,
            shard: (words[5] >> 16) as u16,
        };
        SessionRecord {
            timeout_ms: words[0] as i32,
            password,
            owner,
            nodes: HeapBTree {
                top: HeapHandle::of(words[6]),
            },
            node_count: words[7] as u32,
            weight: (words[7] >> 32) as u32,
        }
    }

    fn words(&self) -> [u64; WORDS] {
        let half = |at: usize| {
            u64::from_le_bytes(self.password[at..at + 8].try_into().expect("eight bytes"))
        };
        let Origin {
            conn,
            sequence,
            boot,
            server,
            shard,
        } = self.owner;
        [
            u64::from(self.timeout_ms as u32),
            half(0),
            half(8),
            conn,
            u64::from(sequence) | u64::from(boot) << 32,
            u64::from(server) | u64::from(shard) << 16,
            self.nodes.top.bits(),
            u64::from(self.node_count) | u64::from(self.weight) << 32,
        ]
    }
}

/// All sessions by id. A copy taken when a version is published is a snapshot of that version.
#[derive(Clone, Copy, Default)]
pub(super) struct SessionStore {
    by_id: HeapBTree<true>,
    pub(super) len: usize,
}

/// Encodes an id so that byte order matches signed numeric order.
fn key(id: i64) -> [u8; 8] {
    (id as u64 ^ 1 << 63).to_be_bytes()
}

impl SessionStore {
    pub(super) fn get(self, mem: HeapRef<'_>, id: i64) -> Option<SessionRecord> {
        self.by_id
            .get(mem, &key(id))
            .map(|word| SessionRecord::read(mem.words(HeapHandle::of(word))))
    }

    /// Returns the sessions with ids greater than `after`, in id order.
    pub(super) fn iter(
        self,
        mem: HeapRef<'_>,
        after: Option<i64>,
    ) -> impl Iterator<Item = (i64, SessionRecord)> + use<'_> {
        let entries = after.map_or_else(
            || self.by_id.iter(mem),
            |id| self.by_id.iter_after(mem, &key(id)),
        );
        entries.map(move |(key, word)| {
            let id = u64::from_be_bytes(key.try_into().expect("eight bytes")) ^ 1 << 63;
            (
                id as i64,
                SessionRecord::read(mem.words(HeapHandle::of(word))),
            )
        })
    }

    /// Adds a session or replaces it.
    pub(super) fn put(&mut self, heap: &mut Heap, id: i64, session: &SessionRecord) {
        let old = self.by_id.get(heap.mem(), &key(id)).map(HeapHandle::of);
        let record = old
            .filter(|old| heap.is_new(*old) && !heap.is_closed(*old))
            .unwrap_or_else(|| heap.alloc(WORDS));
        heap.words_mut(record)[..WORDS].copy_from_slice(&session.words());
        match old {
            Some(old) if old == record => {}
            Some(old) => {
                self.by_id.set(heap, &key(id), record.bits());
                heap.retire(old);
            }
            None => {
                self.by_id.insert(heap, &key(id), record.bits());
                self.len += 1;
            }
        }
    }

    /// Removes a session. Its set of node numbers is not freed; the caller must clear it.
    pub(super) fn remove(&mut self, heap: &mut Heap, id: i64) -> Option<SessionRecord> {
        let record = HeapHandle::of(self.by_id.get(heap.mem(), &key(id))?);
        let session = SessionRecord::read(heap.mem().words(record));
        self.by_id.remove(heap, [key(id)]);
        heap.retire(record);
        self.len -= 1;
        Some(session)
    }

    /// Moves the first session after `after` out of closed chunks and returns its id.
    pub(super) fn compact_next(&mut self, heap: &mut Heap, after: Option<i64>) -> Option<i64> {
        let (id, session) = self.iter(heap.mem(), after).next()?;
        if self
            .by_id
            .any_block_on_path(heap.mem(), &key(id), |block| heap.is_closed(block))
        {
            self.by_id.make_path_mut(heap, &key(id));
        }
        let record = self
            .by_id
            .get(heap.mem(), &key(id))
            .expect("the iterator returned this session");
        if heap.is_closed(HeapHandle::of(record)) {
            self.put(heap, id, &session);
        }
        Some(id)
    }

    /// Moves the blocks on the path to `number` in the session's node set out of closed chunks.
    pub(super) fn compact_nodes(&mut self, heap: &mut Heap, id: i64, number: u32) {
        let Some(mut session) = self.get(heap.mem(), id) else {
            return;
        };
        if session
            .nodes
            .any_block_on_path(heap.mem(), &number.to_be_bytes(), |block| {
                heap.is_closed(block)
            })
        {
            session.nodes.make_path_mut(heap, &number.to_be_bytes());
            self.put(heap, id, &session);
        }
    }

    /// Adds the node with this number to the session's ephemeral nodes.
    pub(super) fn own(&mut self, heap: &mut Heap, id: i64, number: u32, weight: u32) {
        let mut session = self.get(heap.mem(), id).expect("the session exists");
        session.nodes.insert(heap, &number.to_be_bytes(), 0);
        session.node_count += 1;
        session.weight = session.weight.wrapping_add(weight);
        self.put(heap, id, &session);
    }

    /// Removes deleted nodes from their sessions.
    pub(super) fn disown(&mut self, heap: &mut Heap, nodes: &mut [OwnedEphemeral]) {
        nodes.sort_unstable_by_key(|node| (node.session, node.number));
        for nodes in nodes.chunk_by(|one, next| one.session == next.session) {
            let Some(mut session) = self.get(heap.mem(), nodes[0].session) else {
                continue;
            };
            session
                .nodes
                .remove(heap, nodes.iter().map(|node| node.number.to_be_bytes()));
            session.node_count -= nodes.len() as u32;
            session.weight = nodes.iter().fold(session.weight, |weight, node| {
                weight.wrapping_sub(node.weight)
            });
            self.put(heap, nodes[0].session, &session);
        }
    }
}

/// An ephemeral node as its session tracks it.
#[derive(Clone, Copy)]
pub(super) struct OwnedEphemeral {
    pub session: i64,
    pub number: u32,
    pub weight: u32,
}
