//! Transactions: made by the leader, logged, and applied by every server.
//!
//! Each is one rkyv archive (little-endian, aligned, 32-bit pointers), serialized into the open
//! batch directly from the request's bytes. Versions, names and owners are final results, so
//! applying a transaction involves no decisions. A rejected write is also a transaction
//! ([`Op::Error`]), so a client never sees an error that depends on uncommitted state.
//!
//! The layout of an archive is the disk format. So the fields of [`Txn`], [`Op`] and [`Change`], and
//! the order of their variants, must not change.

use crate::code::Code;
use crate::zxid::Zxid;
use rkyv::with::{InlineAsBox, Map};
use rkyv::{Archive, Serialize};

/// Identifies the request behind a transaction, so that exactly one connection responds when its
/// shard applies it.
#[derive(Archive, Serialize, Clone, Copy, PartialEq, Eq, Debug, Default)]
#[rkyv(derive(Debug))]
pub struct Origin {
    /// Connection within the shard: slot in the low 32 bits, generation above.
    pub conn: u64,
    /// Position in the connection's FIFO of submitted requests, optionally combined with
    /// [`Origin::BEHIND_READS`].
    pub sequence: u32,
    /// Identifies the server process, so that a response never reaches a connection accepted after
    /// a restart.
    pub boot: u32,
    pub server: u16,
    pub shard: u16,
}

impl Origin {
    /// Flag in `sequence`: earlier reads on the connection are still waiting and must not observe
    /// this write.
    pub const BEHIND_READS: u32 = 1 << 31;
    /// A `sequence` value that matches no request: the transaction affects the connection, but no
    /// request waits for it.
    pub const NO_REQUEST: u32 = u32::MAX;

    /// Flag beside [`Origin::BEHIND_READS`]: none of those reads follows the connection's previous
    /// submitted request. Like the number, it has a meaning only to the process that has set it.
    pub const FOLLOWS_SUBMIT: u32 = 1 << 30;

    /// Sequence numbers wrap to 0 after this many requests. This is also the mask for the number in
    /// `sequence`.
    pub const REQUEST_NUMBERS: u32 = Origin::FOLLOWS_SUBMIT - 1;

    /// Returns whether both requests arrived on the same connection.
    pub fn is_connection_of(&self, other: &Origin) -> bool {
        (self.conn, self.boot, self.server, self.shard)
            == (other.conn, other.boot, other.server, other.shard)
    }
}

impl ArchivedOrigin {
    #[inline]
    pub fn to_native(&self) -> Origin {
        Origin {
            conn: self.conn.to_native(),
            sequence: self.sequence.to_native(),
            boot: self.boot.to_native(),
            server: self.server.to_native(),
            shard: self.shard.to_native(),
        }
    }
}

/// One entry of the ordered history.
#[derive(Archive, Serialize, Debug)]
pub struct Txn<'a> {
    pub zxid: Zxid,
    /// The leader's wall clock when it ordered the request, in milliseconds since the Unix epoch. The only
    /// source of ctime and mtime.
    pub time_ms: i64,
    /// The requesting session, or 0 for the server itself.
    pub session: i64,
    pub origin: Origin,
    pub op: Op<'a>,
}

impl<'a> ArchivedTxn<'a> {
    /// Returns the changes of a successful write. Other transactions have none.
    #[inline]
    pub fn changes(&self) -> &[ArchivedChange<'a>] {
        match &self.op {
            ArchivedOp::Change(change) => std::slice::from_ref(change),
            ArchivedOp::Multi(changes) => changes,
            _ => &[],
        }
    }
}

impl ArchivedTxn<'_> {
    /// Whether a connection requested this transaction. False for what the leader does by itself,
    /// such as expiring a session, and for transactions that were copied from ZooKeeper.
    pub fn has_client(&self) -> bool {
        self.origin.boot != 0 || self.origin.conn != 0 || self.origin.server != 0
    }

    /// Returns the transaction's time. The record that begins an epoch has none.
    pub fn known_time_ms(&self) -> Option<i64> {
        Some(self.time_ms.to_native()).filter(|ms| *ms > 0)
    }
}

#[derive(Archive, Serialize, Debug)]
pub enum Op<'a> {
    Change(Change<'a>),
    /// A successful multi. All its changes share one zxid.
    Multi(Vec<Change<'a>>),
    /// A rejected request, with ZooKeeper's result code.
    Error {
        code: Code,
    },
    /// A rejected multi, with one code per operation: 0 before the failed one and -2 after it.
    MultiError {
        codes: Vec<Code>,
    },
    /// Creates a session, or upgrades a local session to a global one.
    CreateSession {
        timeout_ms: i32,
        password: [u8; 16],
    },
    /// Attaches an existing session to a new connection. The origin becomes its owner.
    AttachSession {
        timeout_ms: i32,
    },
    /// Closes the session and deletes, in path order, the ephemeral nodes that it owns at apply
    /// time.
    CloseSession,
    /// The first record of an epoch, zxid (e,0), alone in its batch.
    NewEpoch {
        leader: u16,
    },
    /// Readmits a server as a voter, only with the disk id `disk_id`.
    Admit {
        server: u16,
        disk_id: [u8; 16],
    },
    /// Sets the membership to `text`, the content of `/zookeeper/config`. Alone in its batch.
    Members {
        #[rkyv(with = InlineAsBox)]
        text: &'a str,
    },
    /// Records that the last membership is committed, so a server with this entry no longer depends
    /// on the removed servers. Triggers the response to the client that requested the change.
    MembersSettled,
    /// Records the address and authenticated identity of the session's client, without secrets, for
    /// readers of the history. Precedes the client's first request under that identity.
    Identify {
        #[rkyv(with = InlineAsBox)]
        address: &'a str,
        /// `scheme:name`, or empty for an unauthenticated client.
        #[rkyv(with = InlineAsBox)]
        user: &'a str,
    },
    /// Replaces the whole tree with the data that the session staged, provided it is valid
    /// (`tree::replacement`). Alone in its batch.
    Replace,
}

/// One change to the tree. Each `path_hash` is `tree::path::hash` of the full path.
#[derive(Archive, Serialize, Debug)]
pub enum Change<'a> {
    Create {
        #[rkyv(with = InlineAsBox)]
        path: &'a str,
        path_hash: u64,
        #[rkyv(with = Map<InlineAsBox>)]
        data: Option<&'a [u8]>,
        /// `None` means `world:anyone` with all permissions, by far the most common ACL.
        acl: Option<Vec<AclRef<'a>>>,
        /// 0, a session id, `i64::MIN` for a container, or ZooKeeper's TTL encoding.
        owner: i64,
        /// The parent's number of child creations, including this one (ZooKeeper's internal
        /// cversion).
        parent_creates: u32,
        /// True if the response carries a stat (create2, createContainer, createTTL).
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
    /// A successful check. Occurs only in a multi, as a placeholder for its result in the response.
    Check,
    /// Deletes the node and the descendants that it has at apply time, in name order with children
    /// before their parents.
    DeleteTree {
        #[rkyv(with = InlineAsBox)]
        path: &'a str,
        path_hash: u64,
    },
    /// A createIfNotExists whose node already existed. Has no effect.
    CreateSkipped {
        #[rkyv(with = InlineAsBox)]
        path: &'a str,
    },
    /// A tolerant delete, such as tryRemove, that succeeded without deleting anything. Has no
    /// effect.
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
    /// Returns the serialized size of this change in a multi, excluding padding.
    pub(crate) fn archived_bytes(&self) -> usize {
        let of_entry = |entry: &AclRef<'_>| {
            size_of::<ArchivedAclRef<'_>>() + entry.scheme.len() + entry.id.len()
        };
        let (path, data, acl) = match self {
            Change::Create {
                path, data, acl, ..
            } => (*path, *data, acl),
            Change::SetData { path, data, .. } => (*path, *data, &None),
            Change::SetAcl { path, acl, .. } => (*path, None, acl),
            Change::Delete { path, .. }
            | Change::DeleteTree { path, .. }
            | Change::CreateSkipped { path } => (*path, None, &None),
            Change::Check | Change::DeleteSkipped => ("", None, &None),
        };
        size_of::<ArchivedChange<'_>>()
            + path.len()
            + data.map_or(0, <[u8]>::len)
            + acl.iter().flatten().map(of_entry).sum::<usize>()
    }
}

/// The path in the record that starts format 5's counts. No client can send it, because it is not a
/// valid path. The record is a `CreateSkipped` because stored logs hold it in that form.
const START_COUNTING: &str = "count sets in cversion";

impl Op<'_> {
    /// Returns the transaction from which a set also raises the parent's `cversion`, as in
    /// ClickHouse Keeper. It needs `data_format::KEEPER_CVERSION`.
    pub fn start_counting_sets() -> Op<'static> {
        Op::Change(Change::CreateSkipped {
            path: START_COUNTING,
        })
    }
}

impl ArchivedChange<'_> {
    /// Returns the path, which is empty if the change has none.
    #[inline]
    pub fn path(&self) -> &str {
        match self {
            ArchivedChange::Create { path, .. }
            | ArchivedChange::Delete { path, .. }
            | ArchivedChange::SetData { path, .. }
            | ArchivedChange::SetAcl { path, .. }
            | ArchivedChange::DeleteTree { path, .. }
            | ArchivedChange::CreateSkipped { path } => path,
            ArchivedChange::Check | ArchivedChange::DeleteSkipped => "",
        }
    }

    /// Whether this is the change of [`Op::start_counting_sets`].
    #[inline]
    pub fn starts_counting_sets(&self) -> bool {
        matches!(self, ArchivedChange::CreateSkipped { path } if &**path == START_COUNTING)
    }
}
