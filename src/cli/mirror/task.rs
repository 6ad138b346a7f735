//! Main loop of a mirror: compares source and target, then applies changes as the source's watch
//! reports them. `compare` decides what to do with each node. Never writes to the source.

use super::Mirror;
use super::acl_poll::AclPoll;
use super::compare::{
    ListedNode, ListingDiff, MirrorConflict, MirrorLedger, MirroredNode, side_by_side,
};
use super::counters;
use super::endpoint::{MirrorEndpoint, MirrorRateLimiter};
use super::keeper::{self, KEEPER};
use super::records::{self, MIRRORS, MirrorOrigin, SeenNode};
use super::report::{MirrorReport, MirrorState};
use crate::error::CliError;
use crate::path::{self, ROOT, below, join};
use crate::storage::private_files::is_ignored;
use crate::subtree::clickhouse::check_not_clickhouse;
use crate::subtree::continuity::NodeStamp;
use crate::subtree::parents::{AnonymousWriter, NewParents};
use crate::subtree::transfer::acl_changes::AclReport;
use crate::subtree::transfer::plan::{ChangeCounts, ChangePlan, RejectedChange};
use crate::subtree::transfer::sequence::{SCRATCH_NAME, advance_some, parent};
use crate::subtree::transfer::{READ_AT_ONCE, SubtreeEntry, reports_types, warn_about_types};
use crate::subtree::walk::SYSTEM;
use falconer_runtime::logging::stderr_line;
use falconer_tree::owner::NodeOwner;
use falconer_wire::code::Code;
use falconer_wire::request::Request;
use falconer_wire::zxid::Zxid;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::flag;
use std::collections::{BTreeSet, HashSet, VecDeque};
use std::time::{Duration, Instant};

/// Maximum number of deletes per transaction.
const DELETE_AT_ONCE: usize = 1000;
/// Maximum number of comparisons with `--once`. Needing more means that the source keeps changing.
pub(super) const PASSES: usize = 5;
/// Maximum number of attempts to read the changed nodes without a concurrent change.
const READ_ATTEMPTS_MAX: usize = 3;
/// Maximum number of consecutive transactions that may fail because of concurrent writes to the
/// target.
const REJECTIONS_MAX: usize = 10;
/// Interval between checks for signals and for the target's watch events.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(200);
pub(super) const RECONNECT_PAUSE: Duration = Duration::from_millis(500);
/// Number of counter steps that count as one node for `--rate`. They are batched and carry no data.
const STEPS_PER_NODE: usize = 10;
/// Interval at which the sequence counters of changed directories are copied while following.
const COUNTERS_INTERVAL: Duration = Duration::from_millis(500);

/// Default intervals between full comparisons, with and without persistent watches.
const COMPARE_EVERY: Duration = Duration::from_secs(600);
const COMPARE_EVERY_WITHOUT_WATCHES: Duration = Duration::from_secs(10);
/// Minimum ratio of the pause between comparisons to the time spent listing.
pub(super) const PAUSE_FACTOR: u32 = 9;

pub(super) struct MirrorTask<'a> {
    arguments: &'a Mirror,
    source: MirrorEndpoint,
    target: MirrorEndpoint,
    /// Relative paths that are ignored on both sides.
    excluded: Vec<String>,
    ledger: MirrorLedger,
    report: MirrorReport,
    /// The ACLs that were changed since the two sides were last equal.
    changed_acls: AclReport,
    limiter: MirrorRateLimiter,
    /// Paths reported as changed, and the time of the oldest report.
    changed: BTreeSet<String>,
    changed_since: Instant,
    /// Nodes whose sequence counters may have changed, and the earliest time to copy them.
    changed_parents: BTreeSet<String>,
    counters_at: Instant,
    compare_at: Instant,
    acl_poll: AclPoll,
    rejections: usize,
    /// The root of the source, as of the last connection.
    source_root: Option<SeenNode>,
    /// `--overwrite` covers the source that the operator saw, not one that loses its data later.
    may_change_source: bool,
}

impl<'a> MirrorTask<'a> {
    pub(super) fn open(arguments: &'a Mirror) -> Result<MirrorTask<'a>, CliError> {
        let timeout_s = arguments.connect.timeout_s();
        let mut source = MirrorEndpoint::open(
            arguments.source_access()?,
            timeout_s,
            &arguments.source.path,
        )?;
        let mut target = MirrorEndpoint::open(
            arguments.target_access()?,
            timeout_s,
            &arguments.target().path,
        )?;
        let mut excluded = Vec::new();
        for path in &arguments.exclude {
            let inside = below(&source.top, path).filter(|path| *path != ROOT);
            excluded.push(
                inside
                    .ok_or_else(|| {
                        CliError::Usage(format!(
                            "--exclude {path}: the path is not below {}",
                            source.top
                        ))
                    })?
                    .into(),
            );
        }
        for side in [&mut source, &mut target] {
            if side.server_path() == ROOT && keeper::has_system_nodes(&mut side.connection)? {
                excluded.push(KEEPER.into());
            }
            for system in [SYSTEM, MIRRORS] {
                if below(system, &side.server_path()).is_some() {
                    return Err(CliError::Usage(format!(
                        "cannot mirror from or to {system}: the path is reserved"
                    )));
                }
                excluded.extend(below(&side.server_path(), system).map(String::from));
            }
        }
        let limiter = MirrorRateLimiter::new(arguments.rate);
        // `nohup` ignores SIGHUP, and a handler would undo that.
        let hangup = (!is_ignored(SIGHUP)).then_some(SIGHUP);
        for signal in [SIGINT, SIGTERM].into_iter().chain(hangup) {
            flag::register_usize(signal, limiter.signal.clone(), signal as usize)?;
        }
        let ledger = MirrorLedger::new(arguments.overwrite);
        let report = MirrorReport::new(arguments.json);
        let now = Instant::now();
        let changed = BTreeSet::new();
        Ok(MirrorTask {
            arguments,
            source,
            target,
            excluded,
            ledger,
            report,
            changed_acls: AclReport::default(),
            limiter,
            changed,
            changed_since: now,
            changed_parents: BTreeSet::new(),
            counters_at: now,
            compare_at: now,
            acl_poll: AclPoll::new(),
            rejections: 0,
            source_root: None,
            may_change_source: arguments.overwrite,
        })
    }

    /// Prints the changes that a real run would make.
    pub(super) fn show(&mut self) -> Result<(), CliError> {
        self.ledger.overwrite = true;
        self.probe_types()?;
        let diff = self.list()?;
        self.update(&diff.missing, false)?;
        self.update(&diff.unverified, true)?;
        self.delete(surplus(&self.target, &diff))?;
        if self.report.total == Default::default() {
            let advance = counters::lagging(&mut self.target, &diff.behind, self.arguments.once)?;
            self.write(ChangePlan {
                advance,
                ..ChangePlan::default()
            })?;
        }
        if self.report.total == Default::default() {
            return self.report.print_equal(diff.nodes);
        }
        Ok(())
    }

    /// Runs until a signal arrives or, with `--once`, until source and target are equal.
    pub(super) fn run(&mut self) -> Result<(), CliError> {
        let done = self.run_until_done();
        let is_stopped = matches!(done, Err(CliError::Signal(_))) && !self.arguments.once;
        if is_stopped && !self.changed_acls.is_unfinished() {
            return Ok(());
        }
        done.inspect_err(|_| self.changed_acls.print_all())
    }

    fn run_until_done(&mut self) -> Result<(), CliError> {
        loop {
            let done = self.begin().and_then(|()| {
                if self.arguments.once {
                    Ok(())
                } else {
                    self.follow()
                }
            });
            match done {
                Err(error) if !self.arguments.once && is_interruption(&error) => {
                    self.reconnect()?
                }
                done => return done,
            }
        }
    }

    pub(super) fn close(self) {
        self.source.connection.close();
        self.target.connection.close();
    }

    /// Locks the target and makes it equal to the source. Sets the watches before comparing, so
    /// that no change is missed.
    fn begin(&mut self) -> Result<(), CliError> {
        let top = self.target.server_path();
        self.check_new_source(&top)?;
        records::lock(&mut self.target.connection, &top, &self.limiter)?;
        self.source.watch()?;
        self.target.watch()?;
        self.probe_types()?;
        self.source.sync()?;
        self.source_root = self.read_source_root()?;
        self.check_cycle(&top)?;
        match records::read(&mut self.target.connection, &top)? {
            Some((copied, zxid)) if self.is_origin(&copied)? => self.ledger.resume(zxid),
            _ => self.claim(&top)?,
        }
        self.may_change_source = false;
        if !self.source.has_recursive_watches && !self.arguments.once {
            let every = self.compare_every().as_secs();
            self.report.print(
                MirrorState::Copying,
                &format!(
                    "the source does not support persistent watches; comparing every {every} s"
                ),
            )?;
        }
        // Two passes are enough before following: the second finds only what changed since the
        // first.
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
        self.report.print(
            MirrorState::Following,
            "following: the source is changing continuously",
        )
    }

    /// Searches a new source for ClickHouse's nodes before the first write, which is the lock. A
    /// mirror that continues a copy leaves that to its comparison, which saves a listing.
    fn check_new_source(&mut self, target_top: &str) -> Result<(), CliError> {
        if !refuses_clickhouse(self.arguments) {
            return Ok(());
        }
        let copied = records::read(&mut self.target.connection, target_top)?;
        if copied.is_some_and(|(copied, _)| copied.source == self.source.name) {
            return Ok(());
        }
        self.source.sync()?;
        let top = self.source.server_path();
        for node in self.source.list(&self.excluded, true) {
            let (path, _) = node?;
            check_not_clickhouse(&join(&top, &path))?;
            self.limiter.spend(1)?;
        }
        Ok(())
    }

    fn read_source_root(&mut self) -> Result<Option<SeenNode>, CliError> {
        let zxid = self.source.connection.last_zxid();
        let stat = self.source.stats([ROOT.to_owned()].iter())?.remove(0);
        Ok(stat.map(|stat| SeenNode {
            stamp: NodeStamp::of(&stat),
            zxid,
        }))
    }

    /// Node types are copied if the source reports them, and compared if both sides do.
    fn probe_types(&mut self) -> Result<(), CliError> {
        self.source.reads_types = reports_types(&self.source.connection)?;
        self.target.reads_types = reports_types(&self.target.connection)?;
        self.ledger.ignores_types = !(self.source.reads_types && self.target.reads_types);
        if !self.source.reads_types {
            warn_about_types();
        }
        Ok(())
    }

    /// Rejects cycles and overlapping targets. Any source that a mirror writes to could be part of
    /// a cycle. The target is already locked, so of two mirrors that start together at least one
    /// sees the other, and a mirror into its own source sees itself.
    fn check_cycle(&mut self, top: &str) -> Result<(), CliError> {
        let source = self.source.server_path();
        let own = &mut self.source.connection;
        if let Some(written) = records::written(own, &source)?.first() {
            let why = format!(
                "a mirror is writing to {written} in the source: copy from that mirror's source \
                 instead"
            );
            return Err(CliError::Failed(why));
        }
        let others = records::written(&mut self.target.connection, top)?;
        match others.iter().find(|other| *other != top) {
            Some(other) => Err(CliError::Failed(format!(
                "another mirror is writing to {other} in the target"
            ))),
            None => Ok(()),
        }
    }

    /// Returns true if the target is a copy of this source. Otherwise fails, or returns false with
    /// `--overwrite`.
    fn is_origin(&self, copied: &MirrorOrigin) -> Result<bool, CliError> {
        let name = &self.source.name;
        let now = Zxid::from(self.source.connection.last_zxid());
        let has_other_root = copied
            .source_root
            .zip(self.source_root)
            .is_some_and(|(then, now)| !then.stamp.can_become(now.stamp, then.zxid));
        let why = match copied {
            MirrorOrigin { source, .. } if source != name => {
                format!("{} is a copy of {source}, not of {name}", self.target.name)
            }
            MirrorOrigin { source_zxid, .. } if *source_zxid > now => {
                format!(
                    "{name} went back from zxid {source_zxid:#x} to {now:#x}: it has lost data or \
                     is a different ensemble"
                )
            }
            _ if has_other_root => format!(
                "{name} is not the node that was copied: the source has lost data or is a \
                 different ensemble"
            ),
            _ => return Ok(true),
        };
        if self.may_change_source {
            Ok(false)
        } else {
            Err(CliError::Failed(format!(
                "{why}. Nothing was changed; to replace the copy, start the mirror with --overwrite"
            )))
        }
    }

    /// Records the target as a copy of this source. Without `--overwrite`, fails if existing data
    /// would be lost.
    fn claim(&mut self, top: &str) -> Result<(), CliError> {
        if self.source_root.is_none() {
            return Err(self.arguments.no_source());
        }
        let has_target = self.target.stats([ROOT.to_owned()].iter())?[0].is_some();
        if has_target && !self.arguments.overwrite {
            let diff = self.list()?;
            for paths in diff.unverified.chunks(READ_AT_ONCE) {
                let source = self.source.read(paths, !self.arguments.no_acl)?;
                self.plan(paths, source, true)?;
            }
        }
        let copied = self.copied();
        records::write(&mut self.target.connection, top, &copied)
    }

    fn copied(&self) -> Vec<u8> {
        let copied = MirrorOrigin {
            source: self.source.name.clone(),
            source_zxid: self.source.connection.last_zxid().into(),
            source_root: self.source_root,
        };
        serde_json::to_vec(&copied).expect("plain values always serialize")
    }

    fn follow(&mut self) -> Result<(), CliError> {
        loop {
            self.collect_events(Instant::now() + POLL_INTERVAL)?;
            self.limiter.check()?;
            self.poll_acls()?;
            self.catch_up()?;
            self.report.print_progress(MirrorState::Following)?;
            if Instant::now() >= self.compare_at {
                self.compare()?;
            }
            self.follow_counters()?;
        }
    }

    fn poll_acls(&mut self) -> Result<(), CliError> {
        // Without watches, the comparisons are frequent anyway.
        if self.arguments.no_acl || !self.source.has_recursive_watches {
            return Ok(());
        }
        let listed = match self.acl_poll.list_some(&mut self.source, &self.excluded) {
            Err(error) if is_interruption(&error) => return Err(error),
            // A comparison decides what a missing or unreadable node means.
            Err(error) => {
                if matches!(error, CliError::Unreadable(_)) {
                    stderr_line!(
                        "the copies of these nodes keep their earlier data and ACLs: protect them on the target"
                    );
                }
                self.compare_at = Instant::now();
                return Ok(());
            }
            Ok(listed) => listed,
        };
        self.limiter.spend(listed.len())?;
        let changed = listed
            .into_iter()
            .filter(|(path, stat)| self.ledger.may_have_new_acl(path, stat));
        let paths = changed.map(|(path, _)| path).collect();
        self.note_changed(paths);
        Ok(())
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
        for path in paths.into_iter().filter(|path| {
            !self
                .excluded
                .iter()
                .any(|above| below(above, path).is_some())
        }) {
            self.changed_parents.extend(parent(&path).map(String::from));
            self.changed.insert(path);
        }
    }

    /// Collects the target's watch events and marks nodes outside `own` as written by other
    /// clients. `own` holds the paths that this mirror just wrote; their events arrive before the
    /// reply.
    fn collect_target_events(&mut self, own: &HashSet<String>) -> Result<(), CliError> {
        let mut foreign = self.target.changed(Instant::now())?;
        foreign.retain(|path| !own.contains(path) && path::name(path) != SCRATCH_NAME);
        for path in &foreign {
            self.ledger.note_foreign(path);
        }
        self.note_changed(foreign);
        Ok(())
    }

    /// Applies the source's changes to the target. Events that arrive during a read are added to
    /// the same batch, so that changes that were atomic in the source stay atomic and in order.
    /// Falls back to several transactions if too many nodes change or the source never pauses.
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
                let changes = self.plan(&list, source, true)?;
                self.write(changes)?;
                self.report.note_behind(since.elapsed());
                return self.limiter.spend(list.len());
            }
            paths.append(&mut self.changed);
        }
        self.update(&paths.into_iter().collect::<Vec<_>>(), true)?;
        self.report.note_behind(since.elapsed());
        Ok(())
    }

    /// Runs a full comparison and applies the differences. Returns true if there were none.
    fn compare(&mut self) -> Result<bool, CliError> {
        let begin = Instant::now();
        let before = (self.report.total, self.rejections);
        let diff = self.list()?;
        let rest = if diff.is_replacing() {
            Duration::ZERO
        } else {
            self.compare_every().max(begin.elapsed() * PAUSE_FACTOR)
        };
        self.compare_at = Instant::now() + rest;
        if !diff.missing.is_empty() {
            self.report.print(
                MirrorState::Copying,
                &format!("copying {} of {} nodes", diff.missing.len(), diff.nodes),
            )?;
        }
        self.update(&diff.missing, false)?;
        self.update(&diff.unverified, true)?;
        self.delete(surplus(&self.target, &diff))?;
        let is_equal = (self.report.total, self.rejections) == before;
        if is_equal {
            self.rejections = 0;
            let mut errors = self.advance_counters(&diff.behind)?;
            if errors.is_empty() {
                self.changed_acls = AclReport::default();
                self.report.print_equal(diff.nodes)?;
            }
            let fatal = errors.pop_if(|_| self.arguments.once);
            errors.iter().try_for_each(|error| {
                self.report
                    .print(MirrorState::Following, &error.to_string())
            })?;
            fatal.map_or(Ok(()), Err)?;
        } else {
            self.changed_parents
                .extend(diff.behind.into_iter().map(|(path, _)| path));
            self.changed_parents.extend(diff.missing);
        }
        Ok(is_equal)
    }

    fn compare_every(&self) -> Duration {
        match self.arguments.compare_every {
            Some(seconds) => Duration::from_secs(seconds.into()),
            None if self.source.has_recursive_watches => COMPARE_EVERY,
            None => COMPARE_EVERY_WITHOUT_WATCHES,
        }
    }

    /// Lists both subtrees and compares the listings.
    fn list(&mut self) -> Result<ListingDiff, CliError> {
        let is_root = self.target.server_path() == ROOT;
        let source_top = self.source.server_path();
        let MirrorTask {
            arguments,
            source,
            target,
            excluded,
            ledger,
            limiter,
            ..
        } = self;
        let mut diff = ListingDiff::new(excluded);
        let pairs = side_by_side(source.list(excluded, false), target.list(excluded, true));
        let mut conflict = None;
        for pair in pairs {
            let (path, source, target) = match pair {
                Err(error) if error.is(Code::NO_NODE) => return Err(arguments.no_source()),
                pair => pair?,
            };
            if path == ROOT
                && source.is_none_or(|stat| NodeOwner::of(stat.ephemeral_owner).is_session())
            {
                return Err(CliError::Failed(format!(
                    "cannot mirror ephemeral node {}",
                    arguments.source.path
                )));
            }
            if source.is_some() && refuses_clickhouse(arguments) {
                check_not_clickhouse(&join(&source_top, &path))?;
            }
            limiter.spend(1)?;
            let is_root = is_root && path == ROOT;
            if let Err(found) = diff.take(path, source, target, ledger, is_root) {
                conflict = Some(found);
                break;
            }
        }
        match conflict {
            Some(conflict) => Err(self.on_conflict(conflict)),
            None => Ok(diff),
        }
    }

    /// Reads the nodes and makes the target match the source. Reads the target only if `in_target`
    /// is true.
    fn update(&mut self, paths: &[String], in_target: bool) -> Result<(), CliError> {
        let mut gone = Vec::new();
        for paths in paths.chunks(READ_AT_ONCE) {
            let source = self.source.read(paths, !self.arguments.no_acl)?;
            let mut changes = self.plan(paths, source, in_target)?;
            gone.append(&mut changes.delete);
            self.write(changes)?;
            self.report.print_progress(MirrorState::Copying)?;
            self.limiter.spend(paths.len())?;
        }
        gone.sort_by(|a, b| b.path.cmp(&a.path));
        self.delete(gone)
    }

    /// Returns the changes that these nodes need.
    fn plan(
        &mut self,
        paths: &[String],
        source: Vec<Option<MirroredNode>>,
        in_target: bool,
    ) -> Result<ChangePlan, CliError> {
        let target = if in_target {
            self.target.read(paths, !self.arguments.no_acl)?
        } else {
            paths.iter().map(|_| None).collect()
        };
        let mut changes = ChangePlan::default();
        for ((path, source), target) in paths.iter().zip(source).zip(target) {
            if path == ROOT && source.is_none() {
                return Err(self.arguments.no_source());
            }
            // ClickHouse may create its first replicated table while the mirror runs.
            if source.is_some() && refuses_clickhouse(self.arguments) {
                check_not_clickhouse(&join(&self.source.server_path(), path))?;
            }
            match self.ledger.plan(
                path,
                &join(&self.target.top, path),
                source,
                target,
                &mut changes,
            ) {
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
            let count = entries.len();
            self.write(ChangePlan {
                delete: entries,
                ..ChangePlan::default()
            })?;
            self.limiter.spend(count)?;
            entries = rest;
        }
        Ok(())
    }

    fn write(&mut self, mut changes: ChangePlan) -> Result<(), CliError> {
        if changes.is_empty() {
            return Ok(());
        }
        if self.arguments.dry_run {
            self.report.add(changes.tally());
            return changes.show(&mut self.report.out);
        }
        let ChangePlan {
            delete,
            create,
            set,
            protect,
            ..
        } = &changes;
        let top = &self.target.top;
        let own: HashSet<String> = [delete, create, set, protect]
            .into_iter()
            .flatten()
            .filter_map(|entry| below(top, &entry.path))
            .map(String::from)
            .collect();
        for path in &own {
            self.ledger.note_own(path);
        }
        let node = records::node(&self.target.server_path());
        if let Some(rejected) = self.execute(&mut changes, &node)? {
            return self.on_rejection(&rejected, &node);
        }
        self.collect_target_events(&own)?;
        for path in changes
            .delete
            .iter()
            .filter_map(|entry| below(&self.target.top, &entry.path))
        {
            self.ledger.forget(path);
        }
        self.rejections = 0;
        self.report.add(changes.tally());
        Ok(())
    }

    /// Applies the changes, and sets the node `record` in each transaction. The missing parents of
    /// the target are created together with it, because they depend on its ACL.
    fn execute(
        &mut self,
        changes: &mut ChangePlan,
        record: &str,
    ) -> Result<Option<RejectedChange>, CliError> {
        let data = self.copied();
        let note = Request::SetData {
            path: record.into(),
            data: Some(&data),
            version: -1,
        };
        let full_top = self.target.server_path();
        let connection = &mut self.target.connection;
        let Some(top) = changes
            .create
            .first()
            .filter(|node| node.path == self.target.top)
        else {
            return changes.execute_with_note(connection, &note, &mut self.changed_acls);
        };
        let given = self.arguments.parent_acl.given();
        let parents = NewParents::of(connection, &full_top, given, top.acl.as_ref())?;
        changes.parents = parents.paths().into();
        parents.create_with(
            connection,
            AnonymousWriter::OwnSession,
            |connection, acl| {
                changes.parent_acl = Some(acl);
                changes.execute_with_note(connection, &note, &mut self.changed_acls)
            },
        )
    }

    /// Handles a rejected transaction. If a concurrent write may have caused it, schedules a full
    /// comparison.
    fn on_rejection(&mut self, rejected: &RejectedChange, claim: &str) -> Result<(), CliError> {
        if rejected.path == claim {
            return Err(CliError::Failed(format!(
                "cannot write to {}: another client deleted the mirror's record {claim}",
                self.target.name
            )));
        }
        // The temporary identity of `load` ends with its process, so the next mirror could neither
        // finish the copy nor correct its ACLs.
        if rejected.code == Code::NO_AUTH {
            stderr_line!(
                "a mirror must be allowed to write to its own copies, whose ACLs are the source's: \
                 pass --auth, or copy a subtree that no longer changes with `dump` and `load` first"
            );
        }

        self.rejections += 1;
        if !rejected.is_overtaken() || self.rejections > REJECTIONS_MAX {
            return Err(rejected.error());
        }
        self.collect_target_events(&HashSet::new())?;
        if matches!(rejected.code, Code::BAD_VERSION | Code::NODE_EXISTS)
            && let Some(path) = below(&self.target.top, &rejected.path)
        {
            self.ledger.note_foreign(path);
        }
        self.compare_at = Instant::now();
        Ok(())
    }

    /// Copies the counters of the directories whose children have changed. A counter is copied only
    /// when all changes that it counts have been applied, because each create in the target
    /// advances it too.
    fn follow_counters(&mut self) -> Result<(), CliError> {
        if self.changed_parents.is_empty()
            || Instant::now() < self.counters_at
            || self.rejections > 0
        {
            return Ok(());
        }
        self.counters_at = Instant::now() + COUNTERS_INTERVAL;
        let parents = std::mem::take(&mut self.changed_parents);
        self.note_changed(self.changed.iter().cloned().collect());
        let stats = self.source.stats(parents.iter())?;
        self.collect_events(Instant::now())?;
        let nodes = parents
            .into_iter()
            .zip(stats)
            .filter(|(path, _)| !self.changed_parents.contains(path));
        // The next full comparison reports a counter that cannot be advanced.
        self.advance_counters(
            &nodes
                .filter_map(|(path, stat)| Some((path, stat?)))
                .collect::<Vec<_>>(),
        )
        .map(drop)
    }

    /// Advances the target's counters to those of `source_nodes`. Returns the errors of the
    /// counters that remain behind.
    fn advance_counters(&mut self, source_nodes: &[ListedNode]) -> Result<Vec<CliError>, CliError> {
        let mut pending = VecDeque::new();
        let mut errors = Vec::new();
        for advance in counters::lagging(&mut self.target, source_nodes, self.arguments.once)? {
            match self.arguments.counters.allows(&advance) {
                Ok(allowed) => pending.extend(allowed.then_some(advance)),
                Err(error) => errors.push(error),
            }
        }
        let mut counters_advanced = pending.len();
        while !pending.is_empty() {
            match advance_some(&mut self.target.connection, &mut pending)? {
                Ok(steps) => self.limiter.spend(steps as usize / STEPS_PER_NODE)?,
                Err(rejected) => {
                    counters_advanced -= 1;
                    errors.push(rejected.error());
                }
            }
            self.collect_target_events(&HashSet::new())?;
        }
        self.report.add(ChangeCounts {
            counters_advanced,
            ..ChangeCounts::default()
        });
        Ok(errors)
    }

    /// Converts a conflict into an error. After another client's write, also deletes the source
    /// record: the target is no longer a copy, so the next mirror needs `--overwrite`.
    fn on_conflict(&mut self, conflict: MirrorConflict) -> CliError {
        let place = |path: &str| join(&self.target.name, path);
        match conflict {
            MirrorConflict::Blocked(path) => CliError::Failed(format!(
                "cannot replace {}: it is ephemeral, or it has a different node type and a \
                 descendant that must be kept",
                place(&path)
            )),
            MirrorConflict::Foreign(path) => {
                let what = format!(
                    "{} was written by another client and differs from the source: use \
                     --overwrite to replace it, or --dry-run to list all differences",
                    place(&path)
                );
                let node = records::node(&self.target.server_path());
                // If the delete fails, the next mirror still detects nodes that are newer than the
                // last mirrored transaction.
                let _ = self.target.connection.call(
                    &Request::Delete {
                        path: node.as_str().into(),
                        version: -1,
                    },
                    &node,
                );
                CliError::Failed(what)
            }
        }
    }

    /// Retries until both sides respond.
    fn reconnect(&mut self) -> Result<(), CliError> {
        let mut awaited = String::new();
        loop {
            let found = [&mut self.source, &mut self.target]
                .into_iter()
                .find_map(|side| Some((side.name.clone(), side.reconnect().err()?)));
            match found {
                None if awaited.is_empty() => return Ok(()),
                None => {
                    return self
                        .report
                        .print(MirrorState::Copying, "reconnected to source and target");
                }
                Some((name, error)) if is_interruption(&error) => {
                    if awaited != name {
                        self.report.print(
                            MirrorState::Waiting,
                            &format!("waiting for {name}: {error}"),
                        )?;
                        awaited = name;
                    }
                }
                Some((_, error)) => return Err(error),
            }
            self.limiter.check()?;
            std::thread::sleep(RECONNECT_PAUSE);
        }
    }
}

fn refuses_clickhouse(arguments: &Mirror) -> bool {
    !arguments.reset_versions && !arguments.dry_run
}

fn surplus(target: &MirrorEndpoint, diff: &ListingDiff) -> Vec<SubtreeEntry> {
    let entry = |(path, stat): (&str, &falconer_wire::record::Stat)| SubtreeEntry {
        version: stat.version,
        ..SubtreeEntry::at(join(&target.top, path))
    };
    diff.surplus().map(entry).collect()
}

/// Returns true if a connection or session failed, rather than a request.
pub(super) fn is_interruption(error: &CliError) -> bool {
    error.is_interruption()
        || matches!(error, CliError::Expired)
        || (matches!(error, CliError::Io(_)) && !error.is_closed_pipe())
}
