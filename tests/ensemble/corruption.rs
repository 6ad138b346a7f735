//! Corrupts data files and checks how each server recovers at its next start. The last two tests
//! corrupt all servers at once.

use crate::load::Load;
use crate::process::SERVING;
use crate::process::ensemble::{Ensemble, EnsembleSpec};
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

const SESSIONS: usize = 6;
const PAUSE: Duration = Duration::from_millis(4);
const WRITES_BETWEEN_FAULTS: u64 = 60;
/// Transactions between snapshots, few enough that several snapshots exist early in a test.
const SNAPSHOT_TXNS: u64 = 150;

const BLOCK: u64 = 4096;
const LOCAL_HEADER: u64 = 64;
const BATCH_HEADER: u64 = 128;
/// Minimum size in bytes of a file that has contents to corrupt.
const CONTENT_BYTES_MIN: u64 = 100;

/// Expected recovery from a kind of corruption.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Recovery {
    /// The server starts from its own files.
    Starts,
    /// The server fetches only the missing batches from its peers.
    Repairs,
    /// The server logs this text, quarantines its files and fetches all data from its peers.
    Quarantines(&'static str),
}
use Recovery::{Quarantines, Repairs, Starts};

const REPAIRED: &str = "the log has been repaired";
const QUARANTINED: &str = "quarantined corrupt data files";

type Injector = fn(&mut Corruption);

/// Description, injection function and expected recovery of each kind of corruption.
const ROWS: &[(&str, Injector, Recovery)] = &[
    ("a flipped bit in an old log entry", flip_in_log, Repairs),
    ("a zeroed log entry", zero_in_log, Repairs),
    ("a misdirected log write", misdirect_in_log, Repairs),
    ("a torn write at the end of the log", tear_tail, Starts),
    ("a missing log file", remove_log, Quarantines("log.")),
    (
        "a missing superblock file",
        |corruption| corruption.remove("superblock"),
        Starts,
    ),
    (
        "all copies of the superblock but one",
        |corruption| superblock(corruption, 7),
        Starts,
    ),
    (
        "all copies of the superblock",
        |corruption| superblock(corruption, 8),
        Quarantines("superblock"),
    ),
    (
        "the newest snapshot",
        |corruption| snapshots(corruption, 1),
        Starts,
    ),
    (
        "all snapshots",
        |corruption| snapshots(corruption, usize::MAX),
        Starts,
    ),
];

// ---- log layout

/// Returns the files whose names start with `prefix`, sorted by name. Skips a file that was still
/// being created at the kill.
fn files(dir: &Path, prefix: &str) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir)
        .expect("a data directory")
        .map(|entry| entry.expect("a data directory").path());
    let named = |path: &PathBuf| {
        path.file_name()
            .is_some_and(|name| name.to_string_lossy().starts_with(prefix))
    };
    let begun =
        |path: &PathBuf| fs::metadata(path).is_ok_and(|file| file.len() > CONTENT_BYTES_MIN);
    let mut files: Vec<PathBuf> = entries.filter(named).filter(begun).collect();
    files.sort();
    files
}

fn open(path: &Path) -> File {
    File::options()
        .read(true)
        .write(true)
        .open(path)
        .unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

fn number<const N: usize>(file: &File, at: u64) -> u64 {
    let mut bytes = [0; 8];
    file.read_exact_at(&mut bytes[..N], at)
        .expect("the file is long enough");
    u64::from_le_bytes(bytes)
}

/// Returns the newest segment, the offsets of its batch frames, and the end of its last frame. See
/// docs/internals/data-files.md for the layout.
fn newest_segment(dir: &Path) -> (PathBuf, Vec<u64>, u64) {
    let newest = files(dir, "log.")
        .into_iter()
        .max_by_key(|path| number::<8>(&open(path), 40));
    let path = newest.expect("there is a log");
    let file = open(&path);
    let generation = number::<8>(&file, 40);
    let mut frames = Vec::new();
    let mut at = BLOCK;
    while number::<4>(&file, at) == u64::from(u32::from_le_bytes(*b"FLOG"))
        && number::<8>(&file, at + 8) == generation
    {
        let batch = number::<4>(&file, at + 36);
        if batch > 0 {
            frames.push(at);
        }
        at += (LOCAL_HEADER + batch).next_multiple_of(BLOCK);
    }
    (path, frames, at)
}

/// Returns the newest segment and the offsets of two entries in its middle, two frames apart.
fn middle_of_log(dir: &Path) -> (PathBuf, u64, u64) {
    let (path, frames, _) = newest_segment(dir);
    assert!(
        frames.len() > 8,
        "{} frames in the newest segment",
        frames.len()
    );
    (path, frames[frames.len() / 2], frames[frames.len() / 2 + 2])
}

// ---- corruption

/// Corruption applied to a data directory, with the original contents for undoing it.
struct Corruption {
    dir: PathBuf,
    overwritten: Vec<(PathBuf, u64, Vec<u8>)>,
    removed: Option<PathBuf>,
}

impl Corruption {
    fn to(dir: &Path, inject: Injector) -> Corruption {
        let mut corruption = Corruption {
            dir: dir.to_owned(),
            overwritten: Vec::new(),
            removed: None,
        };
        inject(&mut corruption);
        corruption
    }

    fn write(&mut self, path: &Path, at: u64, bytes: &[u8]) {
        let file = open(path);
        let mut before = vec![0; bytes.len()];
        file.read_exact_at(&mut before, at)
            .and_then(|()| file.write_all_at(bytes, at))
            .expect("the file is long enough");
        self.overwritten.push((path.to_owned(), at, before));
    }

    fn flip(&mut self, path: &Path, at: u64) {
        let byte = number::<1>(&open(path), at) as u8;
        self.write(path, at, &[byte ^ 0x10]);
    }

    /// Moves a file out of the data directory.
    fn remove(&mut self, name: impl AsRef<Path>) {
        let path = self.dir.join(name);
        fs::rename(&path, self.dir.with_extension("removed"))
            .expect("the next directory is on the same disk");
        self.removed = Some(path);
    }

    fn undo(self) {
        for (path, at, before) in self.overwritten {
            open(&path)
                .write_all_at(&before, at)
                .expect("the file is writable");
        }
        if let Some(path) = self.removed {
            fs::rename(self.dir.with_extension("removed"), path)
                .expect("the removed file can be moved back");
        }
    }
}

fn flip_in_log(corruption: &mut Corruption) {
    let (path, at, _) = middle_of_log(&corruption.dir);
    corruption.flip(&path, at + LOCAL_HEADER + 50);
}

/// Flips a bit in entry `number`. Logs are identical, so the same number selects the same entry on
/// every server.
fn flip_entry(corruption: &mut Corruption, number: usize) {
    let (path, frames, _) = newest_segment(&corruption.dir);
    corruption.flip(&path, frames[number] + LOCAL_HEADER + 50);
}

fn zero_in_log(corruption: &mut Corruption) {
    let (path, at, _) = middle_of_log(&corruption.dir);
    corruption.write(&path, at, &[0; BLOCK as usize]);
}

fn misdirect_in_log(corruption: &mut Corruption) {
    let (path, at, other) = middle_of_log(&corruption.dir);
    let mut block = [0; BLOCK as usize];
    open(&path)
        .read_exact_at(&mut block, other)
        .expect("the file is long enough");
    corruption.write(&path, at, &block);
}

/// Simulates a power loss that leaves half a block at the end of the log.
fn tear_tail(corruption: &mut Corruption) {
    let (path, _, end) = newest_segment(&corruption.dir);
    corruption.write(&path, end, &[0xa5; BLOCK as usize / 2]);
}

fn remove_log(corruption: &mut Corruption) {
    let (path, ..) = newest_segment(&corruption.dir);
    corruption.remove(path);
}

fn superblock(corruption: &mut Corruption, copies: u64) {
    let files = ["superblock", "superblock.copy"].map(|name| corruption.dir.join(name));
    for copy in 0..copies {
        corruption.flip(&files[copy as usize / 4], copy % 4 * BLOCK + 100);
    }
}

fn snapshots(corruption: &mut Corruption, newest: usize) {
    let snapshots = files(&corruption.dir, "snapshot.");
    assert!(
        !snapshots.is_empty(),
        "{SNAPSHOT_TXNS} transactions make a snapshot"
    );
    for path in snapshots.iter().rev().take(newest) {
        corruption.flip(path, CONTENT_BYTES_MIN);
    }
}

/// Applies a random row of [`ROWS`] and returns its description, or `None` if the directory has too
/// little data.
pub(crate) fn inject_random_corruption(dir: &Path, random: &mut SmallRng) -> Option<&'static str> {
    let has_enough = newest_segment(dir).1.len() > 8 && !files(dir, "snapshot.").is_empty();
    let (what, inject, _) = ROWS.choose(random).filter(|_| has_enough)?;
    Corruption::to(dir, *inject);
    Some(what)
}

/// Flips a bit in a different entry of each newest segment. Avoids the last entries, which no later
/// frame proves durable.
pub(crate) fn flip_different_entries(dirs: impl Iterator<Item = PathBuf>, first: usize) {
    let mut flipped = BTreeSet::new();
    for dir in dirs {
        let (path, frames, _) = newest_segment(&dir);
        if frames.len() > 8 {
            // The logs differ in length and layout, so only its header identifies an entry.
            let file = open(&path);
            let durable = &frames[..frames.len() - 4];
            let header = |at: u64| {
                Vec::from_iter(
                    (0..BATCH_HEADER)
                        .step_by(8)
                        .map(|word| number::<8>(&file, at + LOCAL_HEADER + word)),
                )
            };
            let at = durable
                .iter()
                .cycle()
                .skip(first)
                .take(durable.len())
                .find(|at| flipped.insert(header(**at)));
            let at = at.expect("there are no more servers than entries");
            Corruption {
                dir,
                overwritten: Vec::new(),
                removed: None,
            }
            .flip(&path, at + LOCAL_HEADER + 50);
        }
    }
}

// ---- tests

fn spec() -> EnsembleSpec {
    EnsembleSpec {
        data_settings: format!("snapshot_txns = {SNAPSHOT_TXNS}"),
        ..EnsembleSpec::voters(3)
    }
}

/// Applies each kind of corruption to the leader or a follower while the other servers acknowledge
/// writes. The server must recover without operator action.
pub(crate) async fn corruption_on_one_server() {
    let mut ensemble = Ensemble::of(&spec());
    let load = Load::start(&ensemble.hosts(0), SESSIONS, PAUSE, 31).await;
    for (round, (what, inject, expected)) in ROWS.iter().enumerate() {
        load.wait_for_writes(3 * WRITES_BETWEEN_FAULTS).await;
        ensemble.wait_until_caught_up();
        let victim = if round % 2 == 0 {
            ensemble.wait_for_leader()
        } else {
            ensemble.wait_for_follower()
        };
        let killed = if round % 3 == 2 {
            ensemble.ids()
        } else {
            vec![victim]
        };
        for id in &killed {
            ensemble.kill(*id);
        }
        Corruption::to(&ensemble.data_dir(victim), *inject);
        for id in killed.into_iter().filter(|id| *id != victim) {
            ensemble.launch(id);
        }
        load.wait_for_writes(WRITES_BETWEEN_FAULTS).await;
        ensemble.launch(victim);
        ensemble.wait_until_all_admitted();
        ensemble.wait_until_logged(victim, SERVING);
        let output = ensemble.log(victim);
        let quarantined = output.contains(QUARANTINED);
        let repaired = output.contains(REPAIRED);
        match expected {
            Starts => assert!(!quarantined && !repaired, "{what}: {output}"),
            Repairs => assert!(!quarantined && repaired, "{what}: {output}"),
            Quarantines(cause) => {
                assert!(quarantined && output.contains(cause), "{what}: {output}")
            }
        }
        println!(
            "  {what}: server {victim} {}",
            if quarantined {
                "quarantined its files"
            } else {
                "kept its files"
            }
        );
    }
    load.wait_for_writes(WRITES_BETWEEN_FAULTS).await;
    load.stop()
        .await
        .check("corruption on one server", &mut ensemble)
        .await;
}

/// Corrupts a different entry in every log and starts all servers at once. They must repair each
/// other.
pub(crate) async fn different_entries_corrupt_on_all() {
    let mut ensemble = Ensemble::of(&spec());
    let load = Load::start(&ensemble.hosts(0), SESSIONS, PAUSE, 33).await;
    load.wait_for_writes(3 * WRITES_BETWEEN_FAULTS).await;
    ensemble.wait_until_caught_up();
    let ids = ensemble.ids();
    for id in &ids {
        ensemble.kill(*id);
    }
    let places: [Injector; 3] = [
        |corruption| flip_entry(corruption, 20),
        |corruption| flip_entry(corruption, 30),
        |corruption| flip_entry(corruption, 31),
    ];
    for (id, inject) in ids.iter().zip(places) {
        Corruption::to(&ensemble.data_dir(*id), inject);
    }
    for id in &ids {
        ensemble.launch(*id);
    }
    ensemble.wait_until_all_admitted();
    for id in &ids {
        ensemble.wait_until_logged(*id, REPAIRED);
        let output = ensemble.log(*id);
        assert!(
            output.contains(REPAIRED) && !output.contains(QUARANTINED),
            "{output}"
        );
    }
    load.wait_for_writes(WRITES_BETWEEN_FAULTS).await;
    load.stop()
        .await
        .check("different entries corrupt on all", &mut ensemble)
        .await;
}

/// Corrupts the same entry on all servers. Each must report it and no leader may be elected, until
/// one server has the entry again.
pub(crate) async fn same_entry_corrupt_on_all() {
    let mut ensemble = Ensemble::of(&spec());
    let load = Load::start(&ensemble.hosts(0), SESSIONS, PAUSE, 32).await;
    load.wait_for_writes(3 * WRITES_BETWEEN_FAULTS).await;
    ensemble.wait_until_caught_up();
    let ids = ensemble.ids();
    for id in &ids {
        ensemble.kill(*id);
    }
    let flip: Injector = |corruption| flip_entry(corruption, 20);
    let mut corruptions: Vec<Corruption> = ids
        .iter()
        .map(|id| Corruption::to(&ensemble.data_dir(*id), flip))
        .collect();
    for id in &ids {
        ensemble.launch(*id);
    }
    for id in &ids {
        ensemble.wait_until_logged(*id, "cannot read it either");
    }
    // Leaves time for an election that must not succeed.
    tokio::time::sleep(Duration::from_secs(4)).await;
    for id in &ids {
        let output = ensemble.log(*id);
        assert!(
            output.contains("after zxid 0x") && ensemble.mode(*id).is_empty(),
            "{output}"
        );
    }
    ensemble.kill(ids[0]);
    corruptions.swap_remove(0).undo();
    ensemble.launch(ids[0]);
    ensemble.wait_until_all_admitted();
    load.wait_for_writes(WRITES_BETWEEN_FAULTS).await;
    load.stop()
        .await
        .check("same entry corrupt on all", &mut ensemble)
        .await;
}
