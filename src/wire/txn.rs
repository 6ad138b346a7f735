//! The transaction: what prepare decides, the log orders and every replica applies. One rkyv archive each
//! (little endian, 32-bit pointers, aligned), appended to the open batch straight from the request's bytes.
//! A refused write is a transaction too ([`Op::Error`]), so no error that rests on uncommitted state is ever seen.
//! Refuses to decide anything: versions, names and owners in here are results, not requests.

use super::code::Code;
use super::zxid::Zxid;
use rkyv::with::{InlineAsBox, Map};
use rkyv::{Archive, Serialize};

/// Who asked, so that exactly one connection replies when its shard applies the transaction.
#[derive(Archive, Serialize, Clone, Copy, PartialEq, Eq, Debug, Default)]
#[rkyv(derive(Debug))]
pub struct Origin {
    /// Connection within the shard: slot in the low 32 bits, generation above.
    pub conn: u64,
    /// Position in that connection's FIFO of submitted requests, with [`Origin::BEHIND_READS`] or without.
    pub sequence: u32,
    /// Names the run of that server, so that a reply never reaches a connection of another run.
    pub boot: u32,
    pub server: u16,
    pub shard: u16,
}

impl Origin {
    /// In `sequence`: requests that only read wait before this one, and must not see what it does.
    pub const BEHIND_READS: u32 = 1 << 31;
    /// A `sequence` that no request has: the connection is concerned, and waits for nothing.
    pub const NO_REQUEST: u32 = u32::MAX;

    /// After so many requests a connection counts from 0 again.
    pub const NUMBERS: u32 = Origin::NO_REQUEST & !Origin::BEHIND_READS;

    /// Whether both requests came on the same connection.
    pub fn is_connection_of(&self, other: &Origin) -> bool {
        (self.conn, self.boot, self.server, self.shard) == (other.conn, other.boot, other.server, other.shard)
    }
}

/// One ordered step of the history.
#[derive(Archive, Serialize, Debug)]
pub struct Txn<'a> {
    pub zxid: Zxid,
    /// The leader's wall clock when it prepared this, ms since 1970. The only source of ctime and mtime.
    pub time_ms: i64,
    /// The session that asked, 0 for the server itself.
    pub session: i64,
    pub origin: Origin,
    pub op: Op<'a>,
}

#[derive(Archive, Serialize, Debug)]
pub enum Op<'a> {
    Change(Change<'a>),
    /// A successful multi, all in one zxid.
    Multi(Vec<Change<'a>>),
    /// A refused request; the code is ZooKeeper's.
    Error {
        code: Code,
    },
    /// A refused multi: one code per operation (0 before the failing one, -2 after it).
    MultiError {
        codes: Vec<Code>,
    },
    /// A session begins, or one that only its server knew is everybody's from now on.
    CreateSession {
        timeout_ms: i32,
        password: [u8; 16],
    },
    /// A connection took over an existing session: the origin becomes its owner.
    AttachSession {
        timeout_ms: i32,
    },
    /// The session ends and its ephemerals go, in path order, as the state at apply says.
    CloseSession,
    /// The first record of an epoch, zxid (e,0), alone in its batch.
    NewEpoch {
        leader: u16,
    },
    /// From here on this server counts again, with the disk that has this incarnation and no other.
    Admit {
        server: u16,
        incarnation: [u8; 16],
    },
    /// From here on these are the servers of the ensemble: the text of `/zookeeper/config`. Alone in its batch.
    Members {
        #[rkyv(with = InlineAsBox)]
        text: &'a str,
    },
    /// The last list is committed. Who has this in its log knows so, whatever becomes of the servers that left: they are needed no
    /// more. Answers who asked for the change.
    MembersSettled,
    /// Who the session's client is, for those who look at the history: where it comes from, and as whom it has shown to be, without
    /// secrets. Stands before the first request that it makes as such.
    Identify {
        #[rkyv(with = InlineAsBox)]
        address: &'a str,
        /// `scheme:name`; empty: nobody.
        #[rkyv(with = InlineAsBox)]
        user: &'a str,
    },
    /// Another tree takes the place of everything, as far as what the session has laid down for it makes sense
    /// (`tree::replacement`). Alone in its batch.
    Replace,
}

/// One change of the tree. Hashes are `tree::path::hash` of the full path.
#[derive(Archive, Serialize, Debug)]
pub enum Change<'a> {
    Create {
        #[rkyv(with = InlineAsBox)]
        path: &'a str,
        path_hash: u64,
        #[rkyv(with = Map<InlineAsBox>)]
        data: Option<&'a [u8]>,
        /// None is `world:anyone` with all permissions, by far the most common list.
        acl: Option<Vec<AclRef<'a>>>,
        /// 0, a session id, `i64::MIN` for a container, or ZooKeeper's TTL encoding.
        owner: i64,
        /// The parent's count of creates after this one (ZooKeeper's internal cversion).
        parent_creates: u32,
        /// Whether the reply carries a Stat (create2, createContainer, createTTL).
        with_stat: bool,
    },
    Delete {
        #[rkyv(with = InlineAsBox)]
        path: &'a str,
        path_hash: u64,
    },
    SetData {
        #[rkyv(with = InlineAsBox)]
        path: &'a str,
        path_hash: u64,
        #[rkyv(with = Map<InlineAsBox>)]
        data: Option<&'a [u8]>,
        /// The version after the change.
        version: i32,
    },
    SetAcl {
        #[rkyv(with = InlineAsBox)]
        path: &'a str,
        path_hash: u64,
        acl: Option<Vec<AclRef<'a>>>,
        /// The ACL version after the change.
        aversion: i32,
    },
    /// A check that held. Only inside a multi, and only for its place in the reply.
    Check,
    /// The node and all below it go, children before their parents and in name order, as the state at apply says.
    DeleteTree {
        #[rkyv(with = InlineAsBox)]
        path: &'a str,
        path_hash: u64,
    },
    /// A create that found its node there and was content. Nothing changes.
    CreateSkipped {
        #[rkyv(with = InlineAsBox)]
        path: &'a str,
    },
    /// A delete that could not be had and was content. Nothing changes.
    DeleteSkipped,
}

/// One entry of an access control list, borrowed from a request.
#[derive(Archive, Serialize, Clone, Copy, PartialEq, Eq, Debug)]
pub struct AclRef<'a> {
    pub perms: u32,
    #[rkyv(with = InlineAsBox)]
    pub scheme: &'a str,
    #[rkyv(with = InlineAsBox)]
    pub id: &'a str,
}

impl Change<'_> {
    /// What it takes in a multi, but for padding.
    pub(super) fn archived_bytes(&self) -> usize {
        let of_entry = |entry: &AclRef<'_>| size_of::<ArchivedAclRef<'_>>() + entry.scheme.len() + entry.id.len();
        let (path, data, acl) = match self {
            Change::Create { path, data, acl, .. } => (*path, *data, acl),
            Change::SetData { path, data, .. } => (*path, *data, &None),
            Change::SetAcl { path, acl, .. } => (*path, None, acl),
            Change::Delete { path, .. } | Change::DeleteTree { path, .. } | Change::CreateSkipped { path } => (*path, None, &None),
            Change::Check | Change::DeleteSkipped => ("", None, &None),
        };
        size_of::<ArchivedChange<'_>>() + path.len() + data.map_or(0, <[u8]>::len) + acl.iter().flatten().map(of_entry).sum::<usize>()
    }
}
