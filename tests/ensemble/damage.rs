//! Corrupts data files and checks how each server recovers at its next start. docs/internals/fault-testing.md describes the same
//! cases. The last two tests corrupt all servers at once.

use crate::load::Load;
use crate::process::SERVING;
use crate::process::ensemble::{Ensemble, Shape};
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

const SESSIONS: usize = 6;
const PAUSE: Duration = Duration::from_millis(4);
const BETWEEN: u64 = 60;
/// Transactions between snapshots, few enough that several snapshots exist early in a test.
const SNAPSHOT_TXNS: u64 = 150;

const BLOCK: u64 = 4096;
const LOCAL_HEADER: u64 = 64;
/// Minimum size in bytes of a file that has contents to corrupt.
const SHORTEST: u64 = 100;

/// Expected recovery from a kind of corruption.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Then {
    /// The server starts from its own files.
    Starts,
    /// The server fetches only the missing batches from its peers.
    IsMended,
    /// The server logs this text, quarantines its files and fetches all data from its peers.
    BeginsAgain(&'static str),
}
use Then::{BeginsAgain, IsMended, Starts};

const MENDED: &str = "the log has been repaired";
const BEGINS_AGAIN: &str = "quarantined corrupt data files";

type How = fn(&mut Damage);

/// Description, injection function and expected recovery of each kind of corruption.
const ROWS: &[(&str, How, Then)] = &[
    ("a bit of an old log entry", flip_in_log, IsMended),
    ("zeros for a log entry", zero_in_log, IsMended),
    ("a log entry at the place of another", misdirect_in_log, IsMended),
    ("a torn write at the end of the log", tear_tail, Starts),
    ("a log file that is gone", remove_log, BeginsAgain("log.")),
    ("a superblock file that is gone", |damage| damage.remove("superblock"), Starts),
    ("all copies of the superblock but one", |damage| superblock(damage, 7), Starts),
    ("all copies of the superblock", |damage| superblock(damage, 8), BeginsAgain("superblock")),
    ("the newest snapshot", |damage| snapshots(damage, 1), Starts),
    ("all snapshots", |damage| snapshots(damage, usize::MAX), Starts),
];

// ---- log layout

/// Returns the files whose names start with `prefix`, sorted by name. Skips a file that was still being created at the kill.
fn files(dir: &Path, prefix: &str) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).expect("a data directory").map(|entry| entry.expect("a data directory").path());
    let named = |path: &PathBuf| path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(prefix));
    let begun = |path: &PathBuf| fs::metadata(path).is_ok_and(|file| file.len() > SHORTEST);
    let mut files: Vec<PathBuf> = entries.filter(named).filter(begun).collect();
    files.sort();
    files
}

fn open(path: &Path) -> File {
    File::options().read(true).write(true).open(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

fn number<const N: usize>(file: &File, at: u64) -> u64 {
    let mut bytes = [0; 8];
    file.read_exact_at(&mut bytes[..N], at).expect("the file is long enough");
    u64::from_le_bytes(bytes)
}

/// Returns the newest segment, the offsets of its batch frames, and the end of its last frame. See docs/internals/data-files.md for
/// the layout.
fn newest_segment(dir: &Path) -> (PathBuf, Vec<u64>, u64) {
    let newest = files(dir, "log.").into_iter().max_by_key(|path| number::<8>(&open(path), 40));
    let path = newest.expect("there is a log");
    let file = open(&path);
    let generation = number::<8>(&file, 40);
    let (mut frames, mut at) = (Vec::new(), BLOCK);
    while number::<4>(&file, at) == u64::from(u32::from_le_bytes(*b"FLOG")) && number::<8>(&file, at + 8) == generation {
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
    assert!(frames.len() > 8, "{} frames in the newest segment", frames.len());
    (path, frames[frames.len() / 2], frames[frames.len() / 2 + 2])
}

// ---- corruption

/// Corruption applied to a data directory, with the original contents for undoing it.
struct Damage {
    dir: PathBuf,
    overwritten: Vec<(PathBuf, u64, Vec<u8>)>,
    removed: Option<PathBuf>,
}

impl Damage {
    fn to(dir: &Path, how: How) -> Damage {
        let mut damage = Damage { dir: dir.to_owned(), overwritten: Vec::new(), removed: None };
        how(&mut damage);
        damage
    }

    fn write(&mut self, path: &Path, at: u64, bytes: &[u8]) {
        let (file, mut before) = (open(path), vec![0; bytes.len()]);
        file.read_exact_at(&mut before, at).and_then(|()| file.write_all_at(bytes, at)).expect("the file is long enough");
        self.overwritten.push((path.to_owned(), at, before));
    }

    fn flip(&mut self, path: &Path, at: u64) {
        let byte = number::<1>(&open(path), at) as u8;
        self.write(path, at, &[byte ^ 0x10]);
    }

    /// Moves a file out of the data directory.
    fn remove(&mut self, name: impl AsRef<Path>) {
        let path = self.dir.join(name);
        fs::rename(&path, self.dir.with_extension("removed")).expect("the next directory is on the same disk");
        self.removed = Some(path);
    }

    fn put_back(self) {
        for (path, at, before) in self.overwritten {
            open(&path).write_all_at(&before, at).expect("it was written before");
        }
        if let Some(path) = self.removed {
            fs::rename(self.dir.with_extension("removed"), path).expect("it is in the next directory");
        }
    }
}

fn flip_in_log(damage: &mut Damage) {
    let (path, at, _) = middle_of_log(&damage.dir);
    damage.flip(&path, at + LOCAL_HEADER + 50);
}

/// Flips a bit in entry `number`. Logs are identical, so the same number selects the same entry on every server.
fn flip_entry(damage: &mut Damage, number: usize) {
    let (path, frames, _) = newest_segment(&damage.dir);
    damage.flip(&path, frames[number] + LOCAL_HEADER + 50);
}

fn zero_in_log(damage: &mut Damage) {
    let (path, at, _) = middle_of_log(&damage.dir);
    damage.write(&path, at, &[0; BLOCK as usize]);
}

fn misdirect_in_log(damage: &mut Damage) {
    let (path, at, other) = middle_of_log(&damage.dir);
    let mut block = [0; BLOCK as usize];
    open(&path).read_exact_at(&mut block, other).expect("the file is long enough");
    damage.write(&path, at, &block);
}

/// Simulates a power loss that leaves half a block at the end of the log.
fn tear_tail(damage: &mut Damage) {
    let (path, _, end) = newest_segment(&damage.dir);
    damage.write(&path, end, &[0xa5; BLOCK as usize / 2]);
}

fn remove_log(damage: &mut Damage) {
    let (path, ..) = newest_segment(&damage.dir);
    damage.remove(path);
}

fn superblock(damage: &mut Damage, copies: u64) {
    let files = ["superblock", "superblock.copy"].map(|name| damage.dir.join(name));
    (0..copies).for_each(|copy| damage.flip(&files[copy as usize / 4], copy % 4 * BLOCK + 100));
}

fn snapshots(damage: &mut Damage, newest: usize) {
    let snapshots = files(&damage.dir, "snapshot.");
    assert!(!snapshots.is_empty(), "{SNAPSHOT_TXNS} transactions make a snapshot");
    snapshots.iter().rev().take(newest).for_each(|path| damage.flip(path, SHORTEST));
}

/// Applies a random row of [`ROWS`] and returns its description, or `None` if the directory has too little data.
pub fn any_damage(dir: &Path, random: &mut SmallRng) -> Option<&'static str> {
    let has_enough = newest_segment(dir).1.len() > 8 && !files(dir, "snapshot.").is_empty();
    let (what, how, _) = ROWS.choose(random).filter(|_| has_enough)?;
    Damage::to(dir, *how);
    Some(what)
}

/// Flips a bit in an entry of the newest segment. Avoids the last entries, which no later frame proves durable.
pub fn flip_some_entry(dir: &Path, number: usize) {
    let (path, frames, _) = newest_segment(dir);
    if frames.len() > 8 {
        let at = frames[number % (frames.len() - 4)];
        Damage { dir: dir.to_owned(), overwritten: Vec::new(), removed: None }.flip(&path, at + LOCAL_HEADER + 50);
    }
}

// ---- tests

fn shape() -> Shape {
    Shape { data_settings: format!("snapshot_txns = {SNAPSHOT_TXNS}"), ..Shape::voters(3) }
}

/// Applies each kind of corruption to the leader or a follower while the other servers acknowledge writes. The server must recover
/// without operator action.
pub async fn damaged_data() {
    let mut ensemble = Ensemble::of(&shape());
    let load = Load::start(&ensemble.hosts(0), SESSIONS, PAUSE, 31).await;
    for (round, (what, how, then)) in ROWS.iter().enumerate() {
        load.wait_for_writes(3 * BETWEEN).await;
        ensemble.wait_until_caught_up();
        let victim = if round % 2 == 0 { ensemble.wait_for_leader() } else { ensemble.wait_for_follower() };
        let killed = if round % 3 == 2 { ensemble.ids() } else { vec![victim] };
        killed.iter().for_each(|id| ensemble.kill(*id));
        Damage::to(&ensemble.data_dir(victim), *how);
        killed.into_iter().filter(|id| *id != victim).for_each(|id| ensemble.launch(id));
        load.wait_for_writes(BETWEEN).await;
        ensemble.launch(victim);
        ensemble.wait_until_all_count();
        ensemble.wait_until_logged(victim, SERVING);
        let said = ensemble.said(victim);
        let (begins_again, mended) = (said.contains(BEGINS_AGAIN), said.contains(MENDED));
        match then {
            Starts => assert!(!begins_again && !mended, "{what}: {said}"),
            IsMended => assert!(!begins_again && mended, "{what}: {said}"),
            BeginsAgain(says) => assert!(begins_again && said.contains(says), "{what}: {said}"),
        }
        println!("  {what}: server {victim} {}", if begins_again { "begins again" } else { "goes on" });
    }
    load.wait_for_writes(BETWEEN).await;
    load.stop().await.check("damaged data", &mut ensemble).await;
}

/// Corrupts a different entry in every log and starts all servers at once. They must repair each other.
pub async fn damage_here_and_there() {
    let mut ensemble = Ensemble::of(&shape());
    let load = Load::start(&ensemble.hosts(0), SESSIONS, PAUSE, 33).await;
    load.wait_for_writes(3 * BETWEEN).await;
    ensemble.wait_until_caught_up();
    let ids = ensemble.ids();
    ids.iter().for_each(|id| ensemble.kill(*id));
    let places: [How; 3] = [|damage| flip_entry(damage, 20), |damage| flip_entry(damage, 30), |damage| flip_entry(damage, 31)];
    ids.iter().zip(places).for_each(|(id, how)| drop(Damage::to(&ensemble.data_dir(*id), how)));
    ids.iter().for_each(|id| ensemble.launch(*id));
    ensemble.wait_until_all_count();
    for id in &ids {
        ensemble.wait_until_logged(*id, MENDED);
        let said = ensemble.said(*id);
        assert!(said.contains(MENDED) && !said.contains(BEGINS_AGAIN), "{said}");
    }
    load.wait_for_writes(BETWEEN).await;
    load.stop().await.check("damage here and there", &mut ensemble).await;
}

/// Corrupts the same entry on all servers. Each must report it and no leader may be elected, until one server has the entry again.
pub async fn damage_on_all() {
    let mut ensemble = Ensemble::of(&shape());
    let load = Load::start(&ensemble.hosts(0), SESSIONS, PAUSE, 32).await;
    load.wait_for_writes(3 * BETWEEN).await;
    ensemble.wait_until_caught_up();
    let ids = ensemble.ids();
    ids.iter().for_each(|id| ensemble.kill(*id));
    let flip: How = |damage| flip_entry(damage, 20);
    let mut damages: Vec<Damage> = ids.iter().map(|id| Damage::to(&ensemble.data_dir(*id), flip)).collect();
    ids.iter().for_each(|id| ensemble.launch(*id));
    ids.iter().for_each(|id| ensemble.wait_until_logged(*id, "cannot read it either"));
    // Leaves time for an election that must not succeed.
    tokio::time::sleep(Duration::from_secs(4)).await;
    for id in &ids {
        let said = ensemble.said(*id);
        assert!(said.contains("after zxid 0x") && ensemble.mode(*id).is_empty(), "{said}");
    }
    ensemble.kill(ids[0]);
    damages.swap_remove(0).put_back();
    ensemble.launch(ids[0]);
    ensemble.wait_until_all_count();
    load.wait_for_writes(BETWEEN).await;
    load.stop().await.check("damage on all", &mut ensemble).await;
}
