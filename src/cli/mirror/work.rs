//! Main loop of a mirror: compares source and target, then applies changes as the source's watch reports them. `judge` decides what to do
//! with each node. Never writes to the source.

use super::Mirror;
use super::claim::{self, MIRRORS, MirrorOrigin};
use super::judge::{ListingDiff, MirrorConflict, MirrorLedger, MirroredNode, side_by_side};
use super::report::{MirrorReport, MirrorState};
use super::side::{MirrorEndpoint, MirrorRateLimiter};
use crate::changes::{ChangePlan, RejectedChange};
use crate::error::CliError;
use crate::parents::create_parents;
use crate::path::{ROOT, below, child, join};
use crate::transfer::{READ_AT_ONCE, SubtreeEntry};
use crate::walk::SYSTEM;
use falconer_core::tree::owner::NodeOwner;
use falconer_wire::code::Code;
use falconer_wire::create_mode::CreateMode;
use falconer_wire::request::{CreateRequest, OPEN_ACL, Request};
use falconer_wire::zxid::Zxid;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::flag;
use std::collections::{BTreeSet, HashSet};
use std::time::{Duration, Instant};

/// Maximum number of deletes per transaction.
const DELETE_AT_ONCE: usize = 1000;
/// Maximum number of comparisons with `--once`. Needing more means that the source keeps changing.
const PASSES: usize = 5;
/// Maximum number of attempts to read the changed nodes without a concurrent change.
const READ_ATTEMPTS_MAX: usize = 3;
/// Maximum number of consecutive transactions that may fail because of concurrent writes to the target.
const REJECTIONS_MAX: usize = 10;
/// Interval between checks for signals and for the target's watch events.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const RECONNECT_PAUSE: Duration = Duration::from_millis(500);
/// Largest gap in a node's sequence counter that the mirror closes.
const SEQUENCE_GAP_MAX: u32 = 10_000_000;
/// Create and delete pairs per transaction when advancing a sequence counter.
const SEQUENCE_STEPS_PER_TXN: u32 = 500;

/// Default intervals between full comparisons, with and without persistent watches.
const COMPARE_EVERY: Duration = Duration::from_secs(600);
const COMPARE_EVERY_WITHOUT_WATCHES: Duration = Duration::from_secs(10);
/// Minimum ratio of the pause between comparisons to the time spent listing.
const PAUSE_FACTOR: u32 = 9;

pub struct MirrorTask<'a> {
    arguments: &'a Mirror,
    source: MirrorEndpoint,
    target: MirrorEndpoint,
    /// Relative paths that are ignored on both sides.
    excluded: Vec<String>,
    ledger: MirrorLedger,
    report: MirrorReport,
    pace: MirrorRateLimiter,
    /// Paths reported as changed, and the time of the oldest report.
    changed: BTreeSet<String>,
    changed_since: Instant,
    compare_at: Instant,
    refusals: usize,
}

impl<'a> MirrorTask<'a> {
    pub fn open(arguments: &'a Mirror) -> Result<MirrorTask<'a>, CliError> {
        let timeout_s = arguments.to.timeout_s();
        let source = MirrorEndpoint::open(arguments.source_access()?, timeout_s, &arguments.source.path)?;
        let target = MirrorEndpoint::open(arguments.target_access()?, timeout_s, &arguments.target.path)?;
        let mut excluded = Vec::new();
        for path in &arguments.exclude {
            let inside = below(&source.top, path).filter(|path| *path != ROOT);
            excluded.push(inside.ok_or_else(|| CliError::Usage(format!("--exclude {path}: the path is not below {}", source.top)))?.into());
        }
        for side in [&source, &target] {
            for system in [SYSTEM, MIRRORS] {
                if below(system, &side.server_path()).is_some() {
                    return Err(CliError::Usage(format!("cannot mirror from or to {system}: the path is reserved")));
                }
                excluded.extend(below(&side.server_path(), system).map(String::from));
            }
        }
        let pace = MirrorRateLimiter::new(arguments.rate);
        for signal in [SIGHUP, SIGINT, SIGTERM] {
            flag::register_usize(signal, pace.signal.clone(), signal as usize)?;
        }
        let (ledger, report, now) = (MirrorLedger::new(arguments.overwrite), MirrorReport::new(arguments.json), Instant::now());
        let changed = BTreeSet::new();
        Ok(MirrorTask {
            arguments,
            source,
            target,
            excluded,
            ledger,
            report,
            pace,
            changed,
            changed_since: now,
            compare_at: now,
            refusals: 0,
        })
    }

    /// Prints the changes that a real run would make.
    pub fn show(&mut self) -> Result<(), CliError> {
        self.ledger.overwrite = true;
        let findings = self.list()?;
        self.update(&findings.missing, false)?;
        self.update(&findings.doubtful, true)?;
        self.delete(surplus(&self.target, &findings))?;
        if self.report.total == Default::default() {
            return self.report.say_equal(findings.nodes);
        }
        Ok(())
    }

    /// Runs until a signal arrives or, with `--once`, until source and target are equal.
    pub fn run(&mut self) -> Result<(), CliError> {
        loop {
            let done = self.begin().and_then(|()| if self.arguments.once { Ok(()) } else { self.follow() });
            match done {
                Err(error) if !self.arguments.once && is_interruption(&error) => self.reconnect()?,
                Err(CliError::Signal(_)) if !self.arguments.once => return Ok(()),
                done => return done,
            }
        }
    }

    pub fn close(self) {
        self.source.connection.close();
        self.target.connection.close();
    }

    /// Locks the target and makes it equal to the source. Sets the watches before comparing, so that no change is missed.
    fn begin(&mut self) -> Result<(), CliError> {
        let top = self.target.server_path();
        claim::lock(&mut self.target.connection, &top, &self.pace)?;
        self.source.watch()?;
        self.target.watch()?;
        self.source.sync()?;
        self.check_cycle(&top)?;
        match claim::read(&mut self.target.connection, &top)? {
            Some((copied, zxid)) if self.is_origin(&copied)? => self.ledger.resume(zxid),
            _ => self.claim(&top)?,
        }
        if !self.source.tells && !self.arguments.once {
            let every = self.compare_every().as_secs();
            self.report.say(MirrorState::Copying, &format!("the source does not support persistent watches; comparing every {every} s"))?;
        }
        // Two passes are enough before following: the second finds only what changed since the first.
        for _ in 0..if self.arguments.once { PASSES } else { 2 } {
            if self.compare()? {
                return Ok(());
            }
            self.collect_events(Instant::now())?;
            self.catch_up()?;
        }
        if self.arguments.once {
            return Err(CliError::Failed(format!(
                "{} changed during each of {PASSES} comparisons: pause its writers and try again",
                self.source.name
            )));
        }
        self.report.say(MirrorState::Following, "following: the source is changing continuously")
    }

    /// Rejects cycles and overlapping targets. Any source that a mirror writes to could be part of a cycle. The target is already locked,
    /// so of two mirrors that start together at least one sees the other, and a mirror into its own source sees itself.
    fn check_cycle(&mut self, top: &str) -> Result<(), CliError> {
        let (source, own) = (self.source.server_path(), &mut self.source.connection);
        if let Some(written) = claim::written(own, &source)?.first() {
            let why = format!("a mirror is writing to {written} in the source: copy from that mirror's source instead");
            return Err(CliError::Failed(why));
        }
        let others = claim::written(&mut self.target.connection, top)?;
        match others.iter().find(|other| *other != top) {
            Some(other) => Err(CliError::Failed(format!("another mirror is writing to {other} in the target"))),
            None => Ok(()),
        }
    }

    /// Returns true if the target is a copy of this source. Otherwise fails, or returns false with `--overwrite`.
    fn is_origin(&self, copied: &MirrorOrigin) -> Result<bool, CliError> {
        let (name, now) = (&self.source.name, Zxid::from(self.source.connection.last_zxid()));
        let why = match copied {
            MirrorOrigin { source, .. } if source != name => format!("{} is a copy of {source}, not of {name}", self.target.name),
            MirrorOrigin { source_zxid, .. } if *source_zxid > now => {
                format!("{name} went back from zxid {source_zxid:#x} to {now:#x}: it has lost data or is a different ensemble")
            }
            _ => return Ok(true),
        };
        if self.arguments.overwrite {
            Ok(false)
        } else {
            Err(CliError::Failed(format!("{why}. Nothing was changed; use --overwrite to continue")))
        }
    }

    /// Records the target as a copy of this source. Without `--overwrite`, fails if existing data would be lost.
    fn claim(&mut self, top: &str) -> Result<(), CliError> {
        if !self.arguments.overwrite {
            let findings = self.list()?;
            for paths in findings.doubtful.chunks(READ_AT_ONCE) {
                let source = self.source.read(paths, !self.arguments.no_acl)?;
                self.judge(paths, source, true)?;
            }
        }
        create_parents(&mut self.target.connection, top)?;
        let copied = self.copied();
        claim::write(&mut self.target.connection, top, &copied)
    }

    fn copied(&self) -> Vec<u8> {
        let copied = MirrorOrigin { source: self.source.name.clone(), source_zxid: self.source.connection.last_zxid().into() };
        serde_json::to_vec(&copied).expect("plain values always serialize")
    }

    fn follow(&mut self) -> Result<(), CliError> {
        loop {
            self.collect_events(Instant::now() + POLL_INTERVAL)?;
            self.pace.check()?;
            self.catch_up()?;
            self.report.tell_progress(MirrorState::Following)?;
            if Instant::now() >= self.compare_at {
                self.compare()?;
            }
        }
    }

    /// Collects watch events from both sides. Only this mirror is expected to write to the target.
    fn collect_events(&mut self, wait_until: Instant) -> Result<(), CliError> {
        let waits = self.changed.is_empty();
        let changed = self.source.changed(wait_until)?;
        self.note_changed(changed);
        self.collect_target_events(&HashSet::new())?;
        if waits {
            self.changed_since = Instant::now();
        }
        Ok(())
    }

    fn note_changed(&mut self, paths: Vec<String>) {
        self.changed.extend(paths.into_iter().filter(|path| !self.excluded.iter().any(|above| below(above, path).is_some())));
    }

    /// Collects the target's watch events and marks nodes outside `own` as written by other clients. `own` holds the paths that this mirror
    /// just wrote; their events arrive before the reply.
    fn collect_target_events(&mut self, own: &HashSet<String>) -> Result<(), CliError> {
        let mut foreign = self.target.changed(Instant::now())?;
        foreign.retain(|path| !own.contains(path));
        foreign.iter().for_each(|path| self.ledger.note_foreign(path));
        self.note_changed(foreign);
        Ok(())
    }

    /// Applies the source's changes to the target. Events that arrive during a read are added to the same batch, so that changes that were
    /// atomic in the source stay atomic and in order. Falls back to several transactions if too many nodes change or the source never
    /// pauses.
    fn catch_up(&mut self) -> Result<(), CliError> {
        let since = self.changed_since;
        let mut paths = std::mem::take(&mut self.changed);
        if paths.is_empty() {
            return Ok(());
        }
        for _ in 0..READ_ATTEMPTS_MAX {
            if paths.len() > READ_AT_ONCE {
                break;
            }
            let list: Vec<String> = paths.iter().cloned().collect();
            let source = self.source.read(&list, !self.arguments.no_acl)?;
            self.collect_events(Instant::now())?;
            if self.changed.is_empty() {
                let changes = self.judge(&list, source, true)?;
                self.write(&changes)?;
                self.report.note_behind(since.elapsed());
                return self.pace.spend(list.len());
            }
            paths.append(&mut self.changed);
        }
        self.update(&paths.into_iter().collect::<Vec<_>>(), true)?;
        self.report.note_behind(since.elapsed());
        Ok(())
    }

    /// Runs a full comparison and applies the differences. Returns true if there were none.
    fn compare(&mut self) -> Result<bool, CliError> {
        let (begin, before) = (Instant::now(), (self.report.total, self.refusals));
        let findings = self.list()?;
        let rest = if findings.is_replacing() { Duration::ZERO } else { self.compare_every().max(begin.elapsed() * PAUSE_FACTOR) };
        self.compare_at = Instant::now() + rest;
        if !findings.missing.is_empty() {
            self.report.say(MirrorState::Copying, &format!("copying {} of {} nodes", findings.missing.len(), findings.nodes))?;
        }
        self.update(&findings.missing, false)?;
        self.update(&findings.doubtful, true)?;
        self.delete(surplus(&self.target, &findings))?;
        let is_equal = (self.report.total, self.refusals) == before;
        if is_equal {
            self.refusals = 0;
            self.advance_sequence_counters(&findings.behind)?;
            self.report.say_equal(findings.nodes)?;
        }
        Ok(is_equal)
    }

    fn compare_every(&self) -> Duration {
        match self.arguments.compare_every {
            Some(seconds) => Duration::from_secs(seconds.into()),
            None if self.source.tells => COMPARE_EVERY,
            None => COMPARE_EVERY_WITHOUT_WATCHES,
        }
    }

    /// Lists both subtrees and compares the listings.
    fn list(&mut self) -> Result<ListingDiff, CliError> {
        let is_root = self.target.server_path() == ROOT;
        let MirrorTask { arguments, source, target, excluded, ledger, pace, .. } = self;
        let mut findings = ListingDiff::new(excluded);
        let pairs = side_by_side(source.list(excluded, false), target.list(excluded, true));
        let mut conflict = None;
        for pair in pairs {
            let (path, source, target) = match pair {
                Err(error) if error.is(Code::NO_NODE) => return Err(arguments.no_source()),
                pair => pair?,
            };
            if path == ROOT && source.is_none_or(|stat| matches!(NodeOwner::of(stat.ephemeral_owner), NodeOwner::Session(_))) {
                return Err(CliError::Failed(format!("cannot mirror ephemeral node {}", arguments.source.path)));
            }
            pace.spend(1)?;
            let is_root = is_root && path == ROOT;
            if let Err(found) = findings.take(path, source, target, ledger, is_root) {
                conflict = Some(found);
                break;
            }
        }
        match conflict {
            Some(conflict) => Err(self.on_conflict(conflict)),
            None => Ok(findings),
        }
    }

    /// Reads the nodes and makes the target match the source. Reads the target only if `in_target` is true.
    fn update(&mut self, paths: &[String], in_target: bool) -> Result<(), CliError> {
        let mut gone = Vec::new();
        for paths in paths.chunks(READ_AT_ONCE) {
            let source = self.source.read(paths, !self.arguments.no_acl)?;
            let mut changes = self.judge(paths, source, in_target)?;
            gone.append(&mut changes.delete);
            self.write(&changes)?;
            self.report.tell_progress(MirrorState::Copying)?;
            self.pace.spend(paths.len())?;
        }
        gone.sort_by(|a, b| b.path.cmp(&a.path));
        self.delete(gone)
    }

    /// Returns the changes that these nodes need.
    fn judge(&mut self, paths: &[String], source: Vec<Option<MirroredNode>>, in_target: bool) -> Result<ChangePlan, CliError> {
        let target = if in_target { self.target.read(paths, !self.arguments.no_acl)? } else { paths.iter().map(|_| None).collect() };
        let mut changes = ChangePlan::default();
        for ((path, source), target) in paths.iter().zip(source).zip(target) {
            if path == ROOT && source.is_none() {
                return Err(self.arguments.no_source());
            }
            match self.ledger.judge(path, &join(&self.target.top, path), source, target, &mut changes) {
                Ok(true) => {}
                Ok(false) => self.compare_at = Instant::now(),
                Err(conflict) => return Err(self.on_conflict(conflict)),
            }
        }
        changes.delete.sort_by(|a, b| b.path.cmp(&a.path));
        Ok(changes)
    }

    /// Deletes `entries` in batches. They must be ordered children first.
    fn delete(&mut self, mut entries: Vec<SubtreeEntry>) -> Result<(), CliError> {
        while !entries.is_empty() {
            let rest = entries.split_off(entries.len().min(DELETE_AT_ONCE));
            let changes = ChangePlan { delete: entries, ..ChangePlan::default() };
            self.write(&changes)?;
            self.pace.spend(changes.delete.len())?;
            entries = rest;
        }
        Ok(())
    }

    fn write(&mut self, changes: &ChangePlan) -> Result<(), CliError> {
        if changes.is_empty() {
            return Ok(());
        }
        if self.arguments.dry_run {
            self.report.add(changes.tally());
            return changes.show(&mut self.report.out);
        }
        let ChangePlan { delete, create, set, protect } = changes;
        let top = &self.target.top;
        let own: HashSet<String> =
            [delete, create, set, protect].into_iter().flatten().filter_map(|entry| below(top, &entry.path)).map(String::from).collect();
        own.iter().for_each(|path| self.ledger.note_own(path));
        let (node, data) = (claim::node(&self.target.server_path()), self.copied());
        let note = Request::SetData { path: node.as_str().into(), data: Some(&data), version: -1 };
        if let Some(refusal) = changes.make(&mut self.target.connection, true, Some(&note))? {
            return self.on_rejection(&refusal, &node);
        }
        self.collect_target_events(&own)?;
        delete.iter().filter_map(|entry| below(&self.target.top, &entry.path)).for_each(|path| self.ledger.forget(path));
        self.refusals = 0;
        self.report.add(changes.tally());
        Ok(())
    }

    /// Handles a rejected transaction. If a concurrent write may have caused it, schedules a full comparison.
    fn on_rejection(&mut self, refusal: &RejectedChange, claim: &str) -> Result<(), CliError> {
        if refusal.path == claim {
            return Err(CliError::Failed(format!(
                "cannot write to {}: another client deleted the mirror's record {claim}",
                self.target.name
            )));
        }
        self.refusals += 1;
        if !refusal.is_overtaken() || self.refusals > REJECTIONS_MAX {
            return Err(refusal.error());
        }
        self.collect_target_events(&HashSet::new())?;
        if matches!(refusal.code, Code::BAD_VERSION | Code::NODE_EXISTS) {
            below(&self.target.top, &refusal.path).into_iter().for_each(|path| self.ledger.note_foreign(path));
        }
        self.compare_at = Instant::now();
        Ok(())
    }

    /// Advances the target's sequence counters to match the source's.
    fn advance_sequence_counters(&mut self, behind: &[(String, u32)]) -> Result<(), CliError> {
        for (path, lead) in behind {
            let place = join(&self.target.top, path);
            let why = match *lead {
                0..=SEQUENCE_GAP_MAX => match self.advance_sequence_counter(&place, *lead) {
                    Err(CliError::Refused { code, .. }) => code.name().to_owned(),
                    done => {
                        done?;
                        continue;
                    }
                },
                _ => "the gap is too large to close".to_owned(),
            };
            let what = format!("cannot advance the sequence counter of {place}, which is {lead} behind the source: {why}");
            self.report.say(MirrorState::Following, &what)?;
        }
        Ok(())
    }

    /// Advances the sequence counter of `parent` by creating and deleting a child `numbers` times.
    fn advance_sequence_counter(&mut self, parent: &str, mut numbers: u32) -> Result<(), CliError> {
        let child = child(parent, "falconer-mirror");
        let node = self.target.connection.full_path(&child);
        let create = CreateRequest { path: node.as_str().into(), data: None, acl: OPEN_ACL, mode: CreateMode::Persistent };
        let pair = [Request::Create(create), Request::Delete { path: node.as_str().into(), version: -1 }];
        let own = below(&self.target.top, &child).into_iter().map(String::from).collect();
        while numbers > 0 {
            let now = numbers.min(SEQUENCE_STEPS_PER_TXN);
            let requests: Vec<_> = pair.iter().cycle().take(2 * now as usize).cloned().collect();
            if let Some((at, code)) = self.target.connection.transaction(&requests)? {
                return Err(CliError::refused(requests[at].opcode(), code, &child));
            }
            self.collect_target_events(&own)?;
            self.pace.spend(requests.len())?;
            numbers -= now;
        }
        Ok(())
    }

    /// Converts a conflict into an error. After another client's write, also deletes the source record: the target is no longer a copy, so
    /// the next mirror needs `--overwrite`.
    fn on_conflict(&mut self, conflict: MirrorConflict) -> CliError {
        let place = |path: &str| join(&self.target.name, path);
        match conflict {
            MirrorConflict::InTheWay(path) => CliError::Failed(format!(
                "cannot replace {}: it is ephemeral, or it has a different node type and a descendant that must be kept",
                place(&path)
            )),
            MirrorConflict::Foreign(path) => {
                let what = format!(
                    "{} was written by another client and differs from the source: use --overwrite to replace \
                     it, or --dry-run to list all differences",
                    place(&path)
                );
                let node = claim::node(&self.target.server_path());
                // If the delete fails, the next mirror still detects nodes that are newer than the last mirrored transaction.
                let _ = self.target.connection.call(&Request::Delete { path: node.as_str().into(), version: -1 }, &node);
                CliError::Failed(what)
            }
        }
    }

    /// Retries until both sides respond.
    fn reconnect(&mut self) -> Result<(), CliError> {
        let mut told = String::new();
        loop {
            let found = [&mut self.source, &mut self.target].into_iter().find_map(|side| Some((side.name.clone(), side.revive().err()?)));
            match found {
                None if told.is_empty() => return Ok(()),
                None => return self.report.say(MirrorState::Copying, "reconnected to source and target"),
                Some((name, error)) if is_interruption(&error) => {
                    if told != name {
                        self.report.say(MirrorState::Waiting, &format!("waiting for {name}: {error}"))?;
                        told = name;
                    }
                }
                Some((_, error)) => return Err(error),
            }
            self.pace.check()?;
            std::thread::sleep(RECONNECT_PAUSE);
        }
    }
}

fn surplus(target: &MirrorEndpoint, findings: &ListingDiff) -> Vec<SubtreeEntry> {
    let entry = |(path, stat): (&str, &falconer_wire::record::Stat)| SubtreeEntry {
        path: join(&target.top, path),
        data: None,
        acl: None,
        owner: NodeOwner::of(stat.ephemeral_owner),
        version: stat.version,
        aversion: stat.aversion,
    };
    findings.surplus().map(entry).collect()
}

/// Returns true if a connection or session failed, rather than a request.
fn is_interruption(error: &CliError) -> bool {
    error.is_interruption() || matches!(error, CliError::Expired) || matches!(error, CliError::Io(_)) && !error.is_closed_pipe()
}
