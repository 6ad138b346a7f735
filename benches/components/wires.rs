//! Benchmarks that need no tree: codec, commit ring and log batch.

use crate::Work;
use falconer_runtime::commit_ring::commit_ring;
use falconer_wire::aligned::AlignedBuf;
use falconer_wire::batch::{Batch, BatchBuilder};
use falconer_wire::code::Code;
use falconer_wire::create_mode::CreateMode;
use falconer_wire::limits::BATCH_BYTES_POOLED;
use falconer_wire::record::Stat;
use falconer_wire::request::{CreateRequest, OPEN_ACL, Request};
use falconer_wire::response;
use falconer_wire::txn::{Change, Op, Origin, Txn};
use falconer_wire::zxid::Zxid;
use std::sync::Arc;

const DATA: [u8; 100] = [7; 100];

fn requests() -> Vec<Request<'static>> {
    let each = |i: i32| match i % 4 {
        0 => Request::GetData {
            path: "/tenant/service/node-0000000007".into(),
            watch: false,
        },
        1 => Request::SetData {
            path: "/tenant/service/node-0000000007".into(),
            data: Some(&DATA),
            version: -1,
        },
        2 => Request::Create(CreateRequest {
            path: "/tenant/service/n-".into(),
            data: Some(&DATA),
            acl: OPEN_ACL,
            mode: CreateMode::PersistentSequential,
        }),
        _ => Request::GetChildren {
            path: "/tenant/service".into(),
            watch: true,
        },
    };
    (0..100).map(each).collect()
}

pub(crate) fn decode_requests() -> Work {
    let bodies: Vec<(i32, Vec<u8>)> = requests()
        .iter()
        .map(|request| {
            let mut frame = Vec::new();
            request.encode_frame(1, &mut frame);
            // Skip the length, xid and opcode.
            (request.opcode(), frame[12..].to_vec())
        })
        .collect();
    Box::new(move || {
        let decoded = bodies
            .iter()
            .map(|(opcode, body)| Request::decode(*opcode, body).expect("just encoded"));
        decoded
            .filter(|request| {
                matches!(
                    std::hint::black_box(request),
                    Request::GetData { .. } | Request::SetData { .. }
                )
            })
            .count()
    })
}

pub(crate) fn encode_replies() -> Work {
    let mut out = Vec::new();
    let stat = Stat {
        mzxid: 9,
        version: 3,
        data_length: DATA.len() as i32,
        ..Stat::default()
    };
    Box::new(move || {
        out.clear();
        for xid in 0..100 {
            let mark = response::begin_reply(&mut out, xid, Zxid(77), Code::OK);
            response::Response::Data(Some(&DATA), stat).encode(&mut out);
            response::end_frame(&mut out, mark);
        }
        out.len()
    })
}

/// Publishes 64 batches, reads them on two shards, and reclaims them.
pub(crate) fn commit_ring_turns() -> Work {
    let (mut producer, mut readers) = commit_ring::<u64>(128, 2);
    let mut batches: Vec<Arc<u64>> = (0..64).map(Arc::new).collect();
    Box::new(move || {
        for batch in batches.drain(..) {
            producer.publish(batch).expect("the ring has capacity");
        }
        let mut sum = 0;
        for reader in &mut readers {
            let published = reader.published();
            reader.drain(published, |batch| sum += **batch as usize);
        }
        producer.reclaim(|batch| batches.push(batch));
        sum
    })
}

/// Builds a batch of 100 sets as the sequencer does, including its chain hash.
fn build(builder: &mut BatchBuilder, mut zxid: Zxid, buffer: AlignedBuf) -> Batch {
    for _ in 0..100 {
        let change = Change::SetData {
            path: "/tenant/service/node-0000000007",
            path_hash: 7,
            data: Some(&DATA),
            version: 1,
        };
        let txn = Txn {
            zxid,
            time_ms: 1,
            session: 1,
            origin: Origin::default(),
            op: Op::Change(change),
        };
        builder.push(&txn).expect("the transaction fits the batch");
        zxid = zxid.next();
    }
    builder.close(1, Zxid::ZERO, 0, buffer)
}

pub(crate) fn log_batch() -> Work {
    let mut builder = BatchBuilder::default();
    let mut spare = Some(AlignedBuf::with_capacity(BATCH_BYTES_POOLED));
    let mut zxid = Zxid::begin(1);
    Box::new(move || {
        let batch = build(
            &mut builder,
            zxid.next(),
            spare.take().expect("the buffer was returned"),
        );
        zxid = batch.position().zxid;
        let bytes = batch.frame().len();
        spare = Some(batch.into_buffer());
        bytes
    })
}

/// Validates a batch, as a follower does on receipt and a server does during recovery.
pub(crate) fn check_batch() -> Work {
    let batch = build(
        &mut BatchBuilder::default(),
        Zxid::new(1, 1),
        AlignedBuf::with_capacity(BATCH_BYTES_POOLED),
    );
    let mut spare = Some(batch.into_buffer());
    Box::new(move || {
        let batch = Batch::check(spare.take().expect("the buffer was returned"))
            .expect("the batch is unmodified");
        let count = batch.txns().len();
        spare = Some(batch.into_buffer());
        count
    })
}
