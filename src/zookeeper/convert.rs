//! Converts ZooKeeper transactions into batches of Falconer's log.
//!
//! The batches depend only on the starting position and the transactions, so servers that convert
//! independently write identical logs. Applying them to a snapshot of the tree at that position
//! gives the tree that ZooKeeper has, with the same stats.

use super::tree::{ZkTree, is_open};
use super::txn::{ZkTxn, ZkTxnOp};
use falconer_core::zk_password::password;
use falconer_tree::path;
use falconer_wire::aligned::AlignedBuf;
use falconer_wire::batch::{Batch, BatchBuilder, LogPosition};
use falconer_wire::limits::BATCH_BYTES_POOLED;
use falconer_wire::record::Acl;
use falconer_wire::txn::{AclRef, Change, Op, Origin, Txn};
use falconer_wire::zxid::Zxid;

pub(super) struct ZkTxnConverter {
    cluster: u128,
    /// The end of the last closed batch.
    position: LogPosition,
    /// The zxid of the last converted transaction.
    last: Zxid,
    builder: BatchBuilder,
    closed: Vec<Batch>,
}

impl ZkTxnConverter {
    pub(super) fn new(cluster: u128, position: LogPosition) -> ZkTxnConverter {
        ZkTxnConverter {
            cluster,
            position,
            last: position.zxid,
            builder: BatchBuilder::default(),
            closed: Vec::new(),
        }
    }

    /// Converts the next transaction. `before` is the tree that it has not been applied to yet.
    pub(super) fn push(&mut self, txn: &ZkTxn<'_>, before: &ZkTree) -> Result<(), &'static str> {
        if txn.zxid != self.last.next() {
            return Err("ZooKeeper skipped a zxid");
        }
        let txn = Txn {
            zxid: txn.zxid,
            time_ms: txn.time_ms,
            session: txn.session,
            origin: Origin::default(),
            op: operation(txn, before),
        };
        if self.builder.push(&txn).is_err() {
            self.close_batch();
            self.builder
                .push(&txn)
                .map_err(|_| "a transaction is too large for the log")?;
        }
        self.last = txn.zxid;
        Ok(())
    }

    /// Closes the open batch, if any. It declares all earlier batches committed.
    pub(super) fn close_batch(&mut self) {
        if !self.builder.is_empty() {
            let next = AlignedBuf::with_capacity(BATCH_BYTES_POOLED);
            let batch =
                self.builder
                    .close(self.cluster, self.position.zxid, self.position.chain, next);
            self.position = batch.position();
            self.closed.push(batch);
        }
    }

    pub(super) fn take_batches(&mut self) -> Vec<Batch> {
        std::mem::take(&mut self.closed)
    }
}

fn operation<'t>(txn: &'t ZkTxn<'_>, before: &ZkTree) -> Op<'t> {
    let has_session = before.has_session(txn.session);
    match &txn.op {
        ZkTxnOp::CreateSession { timeout_ms } if !has_session => Op::CreateSession {
            timeout_ms: *timeout_ms,
            password: password(txn.session),
        },
        ZkTxnOp::CloseSession { .. } if has_session => Op::CloseSession,
        ZkTxnOp::Multi(ops) => Op::Multi(ops.iter().filter_map(|op| change(op, before)).collect()),
        // A transaction without an effect still takes its zxid. ZooKeeper may close a session
        // twice.
        op => change(op, before).map_or(Op::Multi(Vec::new()), Op::Change),
    }
}

fn change<'t>(op: &'t ZkTxnOp<'_>, before: &ZkTree) -> Option<Change<'t>> {
    Some(match op {
        ZkTxnOp::Create {
            path,
            data,
            acl,
            owner,
            parent_creates,
        } => {
            let incremented = || {
                Some(
                    before
                        .node(path::parent(path)?)?
                        .stat
                        .creates
                        .wrapping_add(1),
                )
            };
            let parent_creates = parent_creates.or_else(incremented).unwrap_or_default() as u32;
            let path_hash = path::hash(path);
            let acl = entries(acl);
            Change::Create {
                path,
                path_hash,
                data: *data,
                acl,
                owner: *owner,
                parent_creates,
                with_stat: false,
            }
        }
        ZkTxnOp::Delete { path } => Change::Delete {
            path,
            path_hash: path::hash(path),
        },
        ZkTxnOp::SetData {
            path,
            data,
            version,
        } => Change::SetData {
            path,
            path_hash: path::hash(path),
            data: *data,
            version: *version,
        },
        ZkTxnOp::SetAcl {
            path,
            acl,
            aversion,
        } => Change::SetAcl {
            path,
            path_hash: path::hash(path),
            acl: entries(acl),
            aversion: *aversion,
        },
        ZkTxnOp::Nothing
        | ZkTxnOp::CreateSession { .. }
        | ZkTxnOp::CloseSession { .. }
        | ZkTxnOp::Multi(_) => return None,
    })
}

fn entries(acl: &[Acl]) -> Option<Vec<AclRef<'_>>> {
    (!is_open(acl)).then(|| {
        acl.iter()
            .map(|entry| AclRef {
                perms: entry.perms as u32,
                scheme: &entry.scheme,
                id: &entry.id,
            })
            .collect()
    })
}
