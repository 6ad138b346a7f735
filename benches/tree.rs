//! Measures the in-memory tree: bytes per znode, time per change and lookup, the longest batch, and
//! the time to write and load a snapshot. Of these figures, only the bytes per znode are asserted.
//!
//! `cargo bench --bench tree` uses a million nodes unless `NODES` is set, and
//! `cargo test --benches` uses 2,000. With `-- pauses`, it measures only batch times.

use falconer_core::handoff::committed::{CommittedBatch, Recipients};
use falconer_tree::snapshot::{SnapshotEncoder, SnapshotLoader};
use falconer_tree::{TreeState, path};
use falconer_wire::aligned::AlignedBuf;
use falconer_wire::batch::{Batch, BatchBuilder};
use falconer_wire::limits::BATCH_BYTES_POOLED;
use falconer_wire::txn::{Change, Op, Origin, Txn};
use falconer_wire::zxid::Zxid;
use std::sync::Arc;
use std::time::Instant;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const FANOUT: usize = 1000;
const BATCH_TXNS: usize = 200;
/// Memory budget for one znode with 100 bytes of data and a 24-byte name.
const ZNODE_BYTES_MAX: usize = 240;

fn resident_bytes() -> usize {
    let statm = std::fs::read_to_string("/proc/self/statm").expect("/proc is mounted");
    statm
        .split(' ')
        .nth(1)
        .and_then(|pages| pages.parse::<usize>().ok())
        .expect("a number of pages")
        * 4096
}

/// Collects changes into batches and applies them as a server does. Only the apply step is timed.
struct TreeBench {
    state: TreeState,
    builder: BatchBuilder,
    spare: Option<AlignedBuf>,
    zxid: Zxid,
    /// Duration of each batch, including compaction and publishing.
    batches_ns: Vec<u32>,
    /// The number of batches in earlier reports, and of changes since then.
    reported: usize,
    changes: u64,
}

impl TreeBench {
    fn new() -> TreeBench {
        let spare = Some(AlignedBuf::with_capacity(BATCH_BYTES_POOLED));
        TreeBench {
            state: TreeState::new(false),
            builder: BatchBuilder::default(),
            spare,
            zxid: Zxid::begin(1),
            batches_ns: Vec::new(),
            reported: 0,
            changes: 0,
        }
    }

    fn push(&mut self, change: Change<'_>) {
        let txn = Txn {
            zxid: self.zxid.next(),
            time_ms: 1,
            session: 1,
            origin: Origin::default(),
            op: Op::Change(change),
        };
        if self.builder.count() == BATCH_TXNS || self.builder.push(&txn).is_err() {
            self.flush();
            self.builder
                .push(&txn)
                .expect("the transaction fits an empty batch");
        }
        self.zxid = self.zxid.next();
    }

    fn flush(&mut self) {
        if self.builder.is_empty() {
            return;
        }
        let batch = Arc::new(self.builder.close(
            1,
            Zxid::ZERO,
            0,
            self.spare.take().expect("the buffer was returned"),
        ));
        let start = Instant::now();
        self.state.tidy(2);
        drop(CommittedBatch::new(
            &mut self.state,
            batch.clone(),
            &Recipients::default(),
        ));
        self.batches_ns.push(start.elapsed().as_nanos() as u32);
        self.changes += u64::from(batch.header().count);
        self.spare = Arc::into_inner(batch).map(Batch::into_buffer);
    }

    fn create(&mut self, path: &str, data: Option<&[u8]>, parent_creates: u32) {
        let path_hash = path::hash(path);
        self.push(Change::Create {
            path,
            path_hash,
            data,
            acl: None,
            owner: 0,
            parent_creates,
            with_stat: false,
        });
    }

    fn report(&mut self, what: &str) {
        self.flush();
        let took = &self.batches_ns[self.reported..];
        let count = std::mem::take(&mut self.changes);
        let mean = took.iter().map(|ns| u64::from(*ns)).sum::<u64>() / count;
        let max = f64::from(*took.iter().max().expect("a batch was applied")) / 1000.0;
        println!("{what:<40} {mean:>6} ns   longest batch {max:>8.1} us   ({count})");
        self.reported = self.batches_ns.len();
    }
}

/// Returns a 90-byte directory path. A child with a 24-byte name then has a 115-byte path.
fn directory(i: usize) -> String {
    format!("/{:0>29}/{:0>29}/{i:0>29}", "tenant", "service")
}

fn leaf(i: usize) -> String {
    // Spread over the directories, and in random order within each.
    let scattered = i.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 20;
    format!("{}/{scattered:0>24x}", directory(i % FANOUT))
}

/// Creates `nodes` nodes. To imitate snapshots, it holds each view of the tree for `held_for`
/// creates.
fn grow(
    driver: &mut TreeBench,
    nodes: usize,
    held_for: usize,
    data: impl Fn(usize) -> Option<&'static [u8]>,
) {
    let parts: Vec<String> = directory(0).split('/').skip(1).map(String::from).collect();
    let first = format!("/{}", parts[0]);
    let second = format!("/{}/{}", parts[0], parts[1]);
    driver.create(&first, None, 1);
    driver.create(&second, None, 1);
    for i in 0..FANOUT {
        driver.create(&directory(i), None, i as u32 + 1);
    }
    driver.report("create directories");
    let mut held = driver.state.publish();
    for i in 0..nodes {
        if driver.state.node_count() > held.node_count() + held_for {
            held = driver.state.publish();
        }
        driver.create(&leaf(i), data(i), (i / FANOUT) as u32 + 1);
    }
    driver.report(if held_for > 0 {
        "create beside snapshots"
    } else {
        "create"
    });
}

fn measure(
    what: &str,
    nodes: usize,
    data: impl Fn(usize) -> Option<&'static [u8]>,
) -> (TreeBench, usize) {
    let mut driver = TreeBench::new();
    let before = resident_bytes();
    grow(&mut driver, nodes, 0, data);
    let each = (resident_bytes() - before) / nodes;
    println!("{what:<40} {each:>6} bytes per znode");
    (driver, each)
}

fn snapshot(driver: &mut TreeBench) {
    let start = Instant::now();
    let mut walk = SnapshotEncoder::new(driver.state.publish());
    let taken = start.elapsed();
    let mut chunks = Vec::new();
    let mut more = true;
    while more {
        let mut chunk = Vec::with_capacity(300 << 10);
        more = walk.write(256 << 10, &mut chunk);
        chunks.push(chunk);
    }
    let bytes = chunks.iter().map(Vec::len).sum::<usize>();
    let took = start.elapsed();
    println!(
        "snapshot of {bytes} bytes: taken in {:.1} us, walked in {:.3} s",
        taken.as_secs_f64() * 1e6,
        took.as_secs_f64()
    );
    let start = Instant::now();
    let mut loader = SnapshotLoader::new(false);
    for chunk in &chunks {
        loader.push(chunk);
    }
    let pushed = start.elapsed();
    let state = loader.finish().expect("the snapshot is valid");
    println!(
        "load: records {:.3} s, links and index {:.3} s",
        pushed.as_secs_f64(),
        (start.elapsed() - pushed).as_secs_f64()
    );
    assert_eq!(state.node_count(), driver.state.node_count());
}

fn change_and_read(driver: &mut TreeBench, nodes: usize) {
    let start = Instant::now();
    let found = (0..nodes)
        .filter(|i| {
            driver
                .state
                .find(&leaf(*i))
                .is_some_and(|n| n.stat().version == 0)
        })
        .count();
    assert_eq!(found, nodes);
    println!(
        "{:<40} {:>6} ns each, formatting the path included",
        "find and stat",
        start.elapsed().as_nanos() as usize / nodes
    );
    for i in 0..nodes {
        let path = leaf(i);
        driver.push(Change::SetData {
            path: &path,
            path_hash: path::hash(&path),
            data: Some(&[7; 96]),
            version: 1,
        });
    }
    driver.report("set data, same class");
    for i in 0..nodes {
        let path = leaf(i);
        driver.push(Change::Delete {
            path: &path,
            path_hash: path::hash(&path),
        });
    }
    driver.report("delete");
}

fn one_directory(nodes: usize) {
    let mut driver = TreeBench::new();
    driver.create("/d", None, 1);
    for i in 0..nodes {
        let scattered = i.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 20;
        driver.create(&format!("/d/{scattered:0>24x}"), None, i as u32 + 1);
    }
    driver.report("create in one directory, scattered");
    let start = Instant::now();
    let count = driver.state.find("/d").map_or(0, |n| n.children().count());
    println!(
        "{:<40} {:>6} ns each",
        "list it",
        start.elapsed().as_nanos() as usize / count
    );
    for i in 0..nodes {
        driver.create(&format!("/d/n-{i:010}"), None, (nodes + i) as u32 + 1);
    }
    driver.report("create in one directory, ascending");
}

/// Grows a tree three times while holding views. Each batch's minimum over the runs excludes pauses
/// caused by the machine.
fn pauses(nodes: usize) {
    let run = || {
        let mut driver = TreeBench::new();
        grow(&mut driver, nodes, nodes / 10, |_| Some(&[9; 100]));
        driver.batches_ns
    };
    let first = run();
    let least = first
        .iter()
        .zip(run())
        .zip(run())
        .map(|((first, second), third)| second.min(third).min(*first))
        .collect();
    for (what, mut batches) in [("one run", first), ("least of three", least)] {
        batches.sort_unstable();
        let [p50, p999, max] = [500, 999, 1000]
            .map(|of_1000| f64::from(batches[(batches.len() - 1) * of_1000 / 1000]) / 1e6);
        println!(
            "batches of {BATCH_TXNS}, {what:<24} p50 {p50:.2} ms   p99.9 {p999:.2} ms   max {max:.2} ms"
        );
    }
}

fn main() {
    falconer_runtime::use_small_pages();
    let real = std::env::args().any(|arg| arg == "--bench");
    let wanted = std::env::var("NODES").ok().and_then(|n| n.parse().ok());
    let nodes = wanted.unwrap_or(if real { 1_000_000 } else { 2_000 });
    if std::env::args().any(|arg| arg == "pauses") {
        return pauses(nodes);
    }
    // Keep both trees until both are measured. Otherwise the second would reuse freed memory and
    // appear smaller.
    let typical = measure("46.5 B on average, 43 % empty", nodes, |i| {
        if i % 100 < 43 {
            Some(b"")
        } else {
            Some(&[9; 82])
        }
    });
    let (mut driver, each) = measure("100 B of data, 115 B paths", nodes, |_| Some(&[9; 100]));
    drop(typical);
    assert!(!real || each <= ZNODE_BYTES_MAX, "{each} bytes per znode");
    snapshot(&mut driver);
    change_and_read(&mut driver, nodes);
    drop(driver);
    one_directory(nodes);
    pauses(nodes);
}
