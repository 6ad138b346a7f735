//! Serialization of transactions, which are written once by the leader and then read in place.
//!
//! This is the only module that uses rkyv's unchecked access. It is sound because every transaction
//! was either serialized by this process or validated by [`check`] on entry.

use crate::txn::{ArchivedTxn, Txn};
use rkyv::rancor::{Failure, Strategy};
use rkyv::ser::allocator::Arena;
use rkyv::ser::{Positional, Serializer, writer::Buffer};
use rkyv::{Archive, Place, Serialize};

/// Scratch memory for serialization, reused between calls.
pub struct ArchiveScratch(Arena);

impl Default for ArchiveScratch {
    fn default() -> ArchiveScratch {
        ArchiveScratch(Arena::with_capacity(4096))
    }
}

/// Serializes `txn` at the start of `room`, which must be 8-byte aligned. Returns the length in
/// bytes, or `None` if it does not fit.
pub fn write(txn: &Txn<'_>, room: &mut [u8], scratch: &mut ArchiveScratch) -> Option<usize> {
    let mut serializer = Serializer::new(Buffer::from(&mut *room), scratch.0.acquire(), ());
    let resolver = txn
        .serialize(Strategy::<_, Failure>::wrap(&mut serializer))
        .ok()?;
    // rkyv would build the fixed part on the stack and copy it. That copy waits for all earlier
    // stores.
    let padding = serializer.into_writer().pos();
    let start = padding.next_multiple_of(align_of::<ArchivedTxn<'_>>());
    let end = start + size_of::<ArchivedTxn<'_>>();
    // The padding is shorter than a word, and the fixed part covers the rest of that word.
    room.get_mut(..end)?[padding..padding + 8].fill(0);
    let fixed = &mut room[start..end];
    fixed.fill(0);
    let place = fixed.as_mut_ptr().cast::<ArchivedTxn<'_>>();
    assert!(place.is_aligned());
    // SAFETY: `place` is aligned, and points to enough initialized bytes that are borrowed mutably.
    txn.resolve(resolver, unsafe { Place::new_unchecked(start, place) });
    Some(end)
}

/// Returns whether `bytes` are a valid archive: all pointers are in bounds, all strings are UTF-8
/// and all tags are known.
pub fn check(bytes: &[u8]) -> bool {
    bytes.as_ptr().addr().is_multiple_of(8)
        && rkyv::access::<ArchivedTxn<'_>, Failure>(bytes).is_ok()
}

/// Reads a transaction in place.
///
/// `bytes` must have been produced by [`write`] in this process or accepted by [`check`]. `Batch`
/// guarantees this.
#[inline]
pub(crate) fn access(bytes: &[u8]) -> &ArchivedTxn<'_> {
    assert!(bytes.len() >= size_of::<ArchivedTxn<'_>>());
    // SAFETY: `Batch` passes only 8-byte aligned ranges that `write` filled or `check` accepted.
    unsafe { rkyv::access_unchecked::<ArchivedTxn<'_>>(bytes) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::aligned::AlignedBuf;
    use crate::code::Code;
    use crate::txn::{AclRef, ArchivedChange, ArchivedOp, Change, Op, Origin};
    use crate::zxid::Zxid;

    /// Different releases read each other's logs, so the encoding of an existing variant must never
    /// change. A new variant goes last and gets a new [data format](crate::data_format).
    #[test]
    fn the_encoding_of_every_op_is_stable() {
        let ops = [
            Op::Change(Change::Check),
            Op::Multi(vec![
                Change::DeleteSkipped,
                Change::CreateSkipped { path: "/a" },
            ]),
            Op::Error { code: Code(-101) },
            Op::MultiError {
                codes: vec![Code(0), Code(-2)],
            },
            Op::CreateSession {
                timeout_ms: 5,
                password: [6; 16],
            },
            Op::AttachSession { timeout_ms: 5 },
            Op::CloseSession,
            Op::NewEpoch { leader: 7 },
            Op::Admit {
                server: 8,
                disk_id: [9; 16],
            },
            Op::Members {
                text: "server.1=a:1:2",
            },
            Op::MembersSettled,
            Op::Identify {
                address: "::1",
                user: "digest:bob",
            },
            Op::Replace,
            Op::Change(Change::Create {
                path: "/a",
                path_hash: 1,
                data: Some(b"b"),
                acl: None,
                owner: 2,
                parent_creates: 3,
                with_stat: true,
            }),
            Op::Change(Change::Delete {
                path: "/a",
                path_hash: 1,
            }),
            Op::Change(Change::SetData {
                path: "/a",
                path_hash: 1,
                data: None,
                version: 4,
            }),
            Op::Change(Change::SetAcl {
                path: "/a",
                path_hash: 1,
                acl: Some(vec![AclRef {
                    perms: 1,
                    scheme: "s",
                    id: "i",
                }]),
                aversion: 5,
            }),
            Op::Change(Change::DeleteTree {
                path: "/a",
                path_hash: 1,
            }),
        ];
        let sum = |op| {
            let mut buf = AlignedBuf::with_capacity(4096);
            // Batch buffers are reused, and their old contents must not show in the padding.
            buf.fill(0xa5);
            let txn = Txn {
                zxid: Zxid::new(1, 4),
                time_ms: 1,
                session: 2,
                origin: Origin::default(),
                op,
            };
            let len = write(&txn, &mut buf, &mut ArchiveScratch::default()).unwrap();
            xxhash_rust::xxh3::xxh3_64(&buf[..len]) as u32
        };
        let expected = [
            0x10c67978, 0x747b056a, 0xf8b4914f, 0x09c9d666, 0xcf2b01e4, 0x34080e50, 0xee237faf,
            0x8b830a59, 0x69c1a936, 0x32ea0ffe, 0xb3d32798, 0xe6ed238e, 0xef6b6200, 0xebb37627,
            0xc90473f7, 0x3453f2cc, 0xa01b8453, 0xc7591a4c,
        ];
        assert_eq!(ops.map(sum), expected);
    }

    #[test]
    fn a_transaction_round_trips_and_truncation_is_detected() {
        let mut buf = AlignedBuf::with_capacity(4096);
        let acl = AclRef {
            perms: 31,
            scheme: "digest",
            id: "bob:x",
        };
        let change = Change::Create {
            path: "/a",
            path_hash: 7,
            data: Some(b"hello"),
            acl: Some(vec![acl]),
            owner: 0,
            parent_creates: 3,
            with_stat: true,
        };
        let origin = Origin {
            conn: 5,
            sequence: 9,
            boot: 2,
            server: 1,
            shard: 0,
        };
        let txn = Txn {
            zxid: Zxid::new(1, 4),
            time_ms: 1,
            session: -3,
            origin,
            op: Op::Change(change),
        };
        let len = write(&txn, &mut buf, &mut ArchiveScratch::default()).unwrap();
        assert!(check(&buf[..len]));
        let read = access(&buf[..len]);
        assert_eq!(read.zxid.to_native(), txn.zxid);
        let ArchivedOp::Change(ArchivedChange::Create {
            path, data, acl, ..
        }) = &read.op
        else {
            panic!()
        };
        assert_eq!(
            (&**path, data.as_ref().map(|d| &**d)),
            ("/a", Some(&b"hello"[..]))
        );
        assert_eq!(&*acl.as_ref().unwrap()[0].scheme, "digest");
        assert!(!check(&buf[..len - 8]));
        assert!(write(&txn, &mut buf[..64], &mut ArchiveScratch::default()).is_none());
    }
}
