//! Data that rots under one server while the others run: what it does at its next start, row by row, and what its operator
//! does about it. docs/internals/fault-testing.md has the same table in words.
//! The last stories damage all of them at once.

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
/// So that there are several snapshots soon.
const SNAPSHOT_TXNS: u64 = 150;

const BLOCK: u64 = 4096;
const LOCAL_HEADER: u64 = 64;
/// Shorter files hold nothing that a test could damage.
const SHORTEST: u64 = 100;

/// What becomes of a server with such damage.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Then {
    /// It starts with what it has.
    Starts,
    /// It gets just what it lacks from the others.
    IsMended,
    /// It says this, keeps its files aside, and gets everything from the others.
    BeginsAgain(&'static str),
}
use Then::{BeginsAgain, IsMended, Starts};

const MENDED: &str = "the log has been repaired";
const BEGINS_AGAIN: &str = "quarantined corrupt data files";

type How = fn(&mut Damage);

/// What is damaged, how, and what becomes of it.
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

// ---- the log as it lies on the disk

/// Those of a kind, oldest first. One that was only just being made when the server was killed is none yet.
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

/// The newest segment, where each of its frames with a batch begins, and where the last frame ends. docs/internals/data-files.md has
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

/// An entry with others behind it, and the next but one.
fn middle_of_log(dir: &Path) -> (PathBuf, u64, u64) {
    let (path, frames, _) = newest_segment(dir);
    assert!(frames.len() > 8, "{} frames in the newest segment", frames.len());
    (path, frames[frames.len() / 2], frames[frames.len() / 2 + 2])
}

// ---- damage

/// What was there before.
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

    /// An entry of the directory that is lost.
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

/// The log is the same on all servers, entry by entry.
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

/// Half of a block, as a power cut may leave it: nothing behind it was ever written.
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

/// Any of [`ROWS`], which a server gets over by itself. What it was; None: there is too little yet that could be damaged.
pub fn any_damage(dir: &Path, random: &mut SmallRng) -> Option<&'static str> {
    let has_enough = newest_segment(dir).1.len() > 8 && !files(dir, "snapshot.").is_empty();
    let (what, how, _) = ROWS.choose(random).filter(|_| has_enough)?;
    Damage::to(dir, *how);
    Some(what)
}

/// A bit of some entry in the newest file of the log, but of none of the last ones: nothing says yet that these were durable.
pub fn flip_some_entry(dir: &Path, number: usize) {
    let (path, frames, _) = newest_segment(dir);
    if frames.len() > 8 {
        let at = frames[number % (frames.len() - 4)];
        Damage { dir: dir.to_owned(), overwritten: Vec::new(), removed: None }.flip(&path, at + LOCAL_HEADER + 50);
    }
}

// ---- the stories

fn shape() -> Shape {
    Shape { data_settings: format!("snapshot_txns = {SNAPSHOT_TXNS}"), ..Shape::voters(3) }
}

/// Each kind of damage, to the leader or a follower, one server killed or all of them; the others acknowledge writes
/// meanwhile, and nobody does anything about it.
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

/// Each log is damaged, each in another place, and all start at once: they have everything between them.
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

/// The same entry, damaged on all: each names it, and nobody makes up a history without it. One that has it again is enough.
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
