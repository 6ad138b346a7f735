//! The time in which a saturated apply stage applies a batch, by its number of threads.
//!
//! Each multi adds a node to two lists of one table, and deletes their oldest. Paths and tree size resemble `clickhouse-insert`.

use criterion::{BatchSize, Criterion};
use falconer_core::handoff::committed::{BatchApplier, ParallelApply};
use falconer_core::tree::{TreeState, path};
use falconer_runtime::workers::WorkerPool;
use falconer_wire::aligned::AlignedBuf;
use falconer_wire::batch::{Batch, BatchBuilder};
use falconer_wire::limits::BATCH_BYTES_POOLED;
use falconer_wire::txn::{Change, Op, Origin, Txn};
use falconer_wire::zxid::Zxid;
use std::sync::Arc;

const TABLES: u32 = 256;
const BATCH_TXNS: u32 = 64;
/// `cargo test` only checks that the benchmark runs.
const LIST_NODES: u32 = if cfg!(debug_assertions) { 2 } else { 200 };

fn create(path: &str, parent_creates: u32) -> Change<'_> {
    Change::Create { path, path_hash: path::hash(path), data: Some(&[7; 100]), acl: None, owner: 0, parent_creates, with_stat: false }
}

fn batches() -> impl Iterator<Item = Arc<Batch>> {
    let mut builder = BatchBuilder::default();
    (0..).map(move |batch| {
        for number in batch * BATCH_TXNS..(batch + 1) * BATCH_TXNS {
            let (round, table) = (number / TABLES, format!("/{:070}", number % TABLES));
            let nodes =
                |round: u32| [format!("{table}/log/log-{round:010}"), format!("{table}/blocks/{:040}", path::hash(&round.to_string()))];
            let (new, old) = (nodes(round), nodes(round.saturating_sub(LIST_NODES)));
            let deletes = old.iter().filter(|_| round > LIST_NODES).map(|path| Change::Delete { path, path_hash: path::hash(path) });
            let list = |index: usize| path::parent(&new[index]).expect("a node is in a list");
            let changes = match round {
                0 => vec![create(&table, number + 1), create(list(0), 1), create(list(1), 2)],
                _ => new.iter().map(|path| create(path, round)).chain(deletes).collect(),
            };
            let txn = Txn { zxid: Zxid::new(1, number + 1), time_ms: 1, session: 1, origin: Origin::default(), op: Op::Multi(changes) };
            builder.push(&txn).expect("the batch has room");
        }
        Arc::new(builder.close(1, Zxid::ZERO, 0, AlignedBuf::with_capacity(BATCH_BYTES_POOLED)))
    })
}

pub(crate) fn measure(criterion: &mut Criterion) {
    let (mut state, mut batches) = (TreeState::new(true), batches());
    for batch in batches.by_ref().take(((1 + LIST_NODES) * TABLES / BATCH_TXNS) as usize) {
        BatchApplier::new(&batch, 0, 0, None).apply(&mut state, None);
    }
    for threads in 1..=std::thread::available_parallelism().map_or(1, |cpus| cpus.get().min(8)) {
        let pool = WorkerPool::start((1..threads).map(|index| (format!("apply-{index}"), || ()))).expect("cannot start threads");
        let mut parallel = (threads > 1).then(|| ParallelApply::new(Box::new(pool)));
        criterion.bench_function(&format!("apply-threads/{threads}"), |bencher| {
            let apply = |batch: &mut Arc<Batch>| BatchApplier::new(batch, 0, 0, None).apply(&mut state, parallel.as_mut()).view().applied();
            bencher.iter_batched_ref(|| batches.next().expect("they never end"), apply, BatchSize::NumIterations(32));
        });
    }
    assert_eq!((state.skipped_changes(), state.scrub()), (0, Ok(())));
}
