//! Microbenchmarks of the server's components, each a small fixed amount of work: codec, tree,
//! write validation, commit ring, log batch, watch fan-out, snapshot chunk and whole loop
//! iterations.
//!
//! `cargo bench --bench components` times them with criterion, and `cargo test` runs each once.

mod peer_frames;
mod trees;
mod turns;
mod wires;

use criterion::Criterion;

/// One iteration of a benchmark. The result depends on the work, so that the compiler cannot remove
/// it.
type Work = Box<dyn FnMut() -> usize>;

/// Prepares a benchmark. This is not measured.
type SetUp = fn() -> Work;

const COMPONENTS: [(&str, SetUp); 18] = [
    ("codec/decode-100-requests", wires::decode_requests),
    ("codec/encode-100-replies", wires::encode_replies),
    ("tree/read-100", trees::read),
    ("tree/apply-100-sets", trees::apply_sets),
    (
        "tree/apply-100-creates-and-deletes",
        trees::apply_creates_and_deletes,
    ),
    ("tree/apply-multi-of-1000", trees::apply_multi),
    ("prepare/100-sets", trees::prepare_sets),
    ("prepare/100-sequential-creates", trees::prepare_creates),
    ("commit-ring/64-batches-2-shards", wires::commit_ring_turns),
    ("log/batch-of-100", wires::log_batch),
    ("log/check-batch-of-100", wires::check_batch),
    ("watch/fan-out-1000", trees::watch_fan_out),
    ("snapshot/piece-of-500", trees::snapshot_piece),
    ("turn/1-read", turns::one_read),
    ("turn/100-reads", turns::hundred_reads),
    ("turn/1-write", turns::one_write),
    ("turn/100-writes", turns::hundred_writes),
    ("turn/figures-for-operators", turns::stats),
];

fn main() {
    let mut criterion = Criterion::default().configure_from_args();
    for (name, set_up) in COMPONENTS {
        let mut work = set_up();
        criterion.bench_function(name, |bencher| bencher.iter(&mut work));
    }
    peer_frames::measure(&mut criterion);
    criterion.final_summary();
}
