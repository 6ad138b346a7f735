//! `falconer history` and `falconer diff`: changes below a path, with their authors and old values. Both replay a backup or the log
//! that a running server retains, so an old value is exactly what the tree held at that transaction.

use super::admin_port::HttpArguments;
use super::archive::{BackupArchive, BackupReplay, base_name, changes_name};
use super::http_client::{HttpClient, ResponseBody};
use super::moment::PointInTime;
use super::printer::{ChangeEvent, ChangeOrigin, ChangePrinter, NodeValue};
use super::steps::steps;
use crate::error::CliError;
use crate::path;
use clap::Args;
use falconer_core::tree::{NodeRef, TreeState, TreeView};
use falconer_runtime::logging::tell_line;
use falconer_wire::txn::{ArchivedOp, ArchivedTxn};
use falconer_wire::zxid::Zxid;
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{Read, Write};
use std::path::PathBuf;
use tempfile::TempDir;

/// HistorySource of the history, and output options.
#[derive(Args, Debug)]
pub struct HistorySourceArgs {
    /// Read this directory of `backup --follow` instead of the log of a running server.
    #[arg(long, value_name = "BACKUP", conflicts_with = "server")]
    from: Option<PathBuf>,
    /// Print data in full, however long.
    #[arg(long)]
    full: bool,
    /// Print one JSON object per line.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    server: HttpArguments,
}

/// Show the changes below a path, with time and client.
#[derive(Args, Debug)]
pub struct HistoryCommand {
    #[arg(default_value = "/", value_parser = path::node)]
    path: String,
    /// Start at this point: a duration ago such as 1h, a time in UTC, or a zxid.
    #[arg(long, value_name = "MOMENT", value_parser = PointInTime::parse)]
    since: Option<PointInTime>,
    /// Stop at this point.
    #[arg(long, value_name = "MOMENT", value_parser = PointInTime::parse)]
    until: Option<PointInTime>,
    #[command(flatten)]
    past: HistorySourceArgs,
}

/// Compare a subtree at two points in time.
#[derive(Args, Debug)]
pub struct Diff {
    #[arg(default_value = "/", value_parser = path::node)]
    path: String,
    /// The earlier point: a duration ago such as 1h, a time in UTC, or a zxid.
    #[arg(long, value_name = "MOMENT", value_parser = PointInTime::parse)]
    since: PointInTime,
    /// The later point. Default: now.
    #[arg(long, value_name = "MOMENT", value_parser = PointInTime::parse)]
    until: Option<PointInTime>,
    #[command(flatten)]
    past: HistorySourceArgs,
}

/// An open archive, and the temporary directory that holds it if it was downloaded.
struct HistorySource {
    archive: BackupArchive,
    /// The path that the user gave, with the chroot of `--server` applied.
    root: String,
    _fetched: Option<TempDir>,
}

impl HistorySourceArgs {
    fn open(&self, path: &str) -> Result<HistorySource, CliError> {
        if let Some(backup) = &self.from {
            return Ok(HistorySource { archive: BackupArchive::open(backup)?, root: path.into(), _fetched: None });
        }
        let http = self.server.open()?;
        let root = if http.chroot().is_empty() { path.to_owned() } else { path::join(http.chroot(), path) };
        if root != path {
            tell_line!("showing {root}, because --server has the chroot {}", http.chroot());
        }
        let dir = TempDir::new()?;
        match fetch(&http, &dir) {
            // The server purged its log between the two requests.
            Err(CliError::Gone(_)) => fetch(&http, &dir)?,
            done => done?,
        }
        Ok(HistorySource { archive: BackupArchive::open(dir.path())?, root, _fetched: Some(dir) })
    }
}

/// Downloads the oldest snapshot that the server's log continues, and that log.
fn fetch(http: &HttpClient, dir: &TempDir) -> Result<(), CliError> {
    let save = |mut from: ResponseBody<'_>, name: &str| -> Result<u64, CliError> {
        let mut file = File::create(dir.path().join(name))?;
        let (mut chunk, mut bytes) = (vec![0; 1 << 20], 0);
        loop {
            let len = from.read(&mut chunk).map_err(|error| CliError::NoServer(error.to_string()))?;
            if len == 0 {
                return Ok(bytes);
            }
            file.write_all(&chunk[..len])?;
            bytes += len as u64;
        }
    };
    let name = base_name(Zxid::ZERO);
    let position = if save(http.get("/backup/past")?, &name)? > 0 {
        BackupArchive::open(&dir.path().join(&name))?.bases[0].position
    } else {
        std::fs::remove_file(dir.path().join(&name))?;
        Default::default()
    };
    save(http.get(&format!("/backup/changes?after={:x}-{:x}", position.zxid, position.chain))?, &changes_name(position.zxid)).map(drop)
}

impl HistorySource {
    /// Returns the state at `since`, or the earliest one with a notice if the archive starts later. Fails if that is after `until`.
    fn start(&self, since: Option<PointInTime>, until: Option<PointInTime>) -> Result<BackupReplay, CliError> {
        let past = match since {
            Some(moment) if self.archive.reaches(moment)? => self.archive.state_at(Some(moment))?,
            since => {
                let past = self.archive.start(&self.archive.bases[0])?;
                if since.is_some() {
                    tell_line!("the available history starts later, after zxid {}", past.state.applied());
                }
                past
            }
        };
        let (zxid, time_ms) = (past.state.applied(), past.time_ms.unwrap_or(i64::MIN));
        match until {
            Some(until) if until.is_before(zxid, time_ms) || since.is_some_and(|since| until.comes_before(since)) => {
                Err(CliError::Usage(format!("--until is earlier than the start, {}", since.unwrap_or(PointInTime::Zxid(zxid)))))
            }
            _ => Ok(past),
        }
    }
}

impl HistoryCommand {
    pub fn run(&self) -> Result<(), CliError> {
        let source = self.past.open(&self.path)?;
        let mut past = source.start(self.since, self.until)?;
        let mut printer = ChangePrinter::new(self.past.json, self.past.full);
        let until = self.until.unwrap_or(PointInTime::Zxid(Zxid::MAX));
        past.forward(until, |state, txn, client| {
            let origin = ChangeOrigin::of(txn.zxid.to_native(), txn.time_ms.to_native(), txn.session.to_native());
            let origin = ChangeOrigin { client: client.cloned(), ..origin };
            TxnReporter { root: &source.root, state, origin, to: &mut printer }.report(txn)
        })?;
        Ok(printer.out.flush()?)
    }
}

fn is_below(root: &str, path: &str) -> bool {
    root == path::ROOT || path.strip_prefix(root).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Prints the changes that one transaction is about to make below `root`.
struct TxnReporter<'s> {
    root: &'s str,
    state: &'s TreeState,
    origin: ChangeOrigin,
    to: &'s mut ChangePrinter,
}

impl TxnReporter<'_> {
    fn report(&mut self, txn: &ArchivedTxn<'_>) -> Result<(), CliError> {
        let state = self.state;
        if let ArchivedOp::CloseSession = txn.op {
            let paths = state.ephemerals(txn.session.to_native());
            return paths.iter().rev().try_for_each(|path| self.report_change("session ended", path, None));
        }
        if let ArchivedOp::Replace = txn.op {
            // A restore with an invalid snapshot changed nothing.
            let Ok(after) = state.replacement(txn.session.to_native(), txn.zxid.to_native(), txn.time_ms.to_native()) else {
                return Ok(());
            };
            return differences(state, &after, self.root, |change, path, old, new| {
                let change = format!("{change} by a backup");
                self.to.print(&ChangeEvent { origin: Some(self.origin.clone()), change: &change, path, old, new })
            });
        }
        for step in steps(&txn.op).into_iter().filter(|step| !step.path.is_empty()) {
            if !step.is_subtree {
                self.report_change(&step.what, step.path, step.data)?;
                continue;
            }
            let mut paths = Vec::new();
            below(state, step.path, |node| paths.push(node.path()));
            paths.iter().rev().try_for_each(|path| self.report_change(&step.what, path, None))?;
        }
        Ok(())
    }

    fn report_change(&mut self, change: &str, path: &str, new: Option<NodeValue<'_>>) -> Result<(), CliError> {
        if !is_below(self.root, path) {
            return Ok(());
        }
        // The node is absent if this transaction creates it.
        let old = self.state.find(path).map(|node| match new {
            Some(NodeValue::Acl { .. }) => acl_of(self.state, &node),
            _ => NodeValue::of(node.data()),
        });
        self.to.print(&ChangeEvent { origin: Some(self.origin.clone()), change, path, old, new })
    }
}

/// Visits `root` and its descendants, parents first.
fn below<'v>(view: &'v TreeView, root: &str, mut each: impl FnMut(NodeRef<'v>)) {
    let mut waiting: Vec<NodeRef<'v>> = view.find(root).into_iter().collect();
    while let Some(node) = waiting.pop() {
        each(node);
        waiting.extend(node.child_nodes());
    }
}

impl Diff {
    pub fn run(&self) -> Result<(), CliError> {
        let source = self.past.open(&self.path)?;
        let mut past = source.start(Some(self.since), self.until)?;
        let before = past.state.publish();
        past.forward(self.until.unwrap_or(PointInTime::Zxid(Zxid::MAX)), |_, _, _| Ok(()))?;
        let mut printer = ChangePrinter::new(self.past.json, self.past.full);
        differences(&before, &past.state, &source.root, |change, path, old, new| {
            printer.print(&ChangeEvent { origin: None, change, path, old, new })
        })?;
        Ok(printer.out.flush()?)
    }
}

/// Reports each node at or below `root` that differs, with the kind of change, the path, and the old and new values.
fn differences<'v>(
    before: &'v TreeView,
    after: &'v TreeView,
    root: &str,
    mut report: impl FnMut(&str, &str, Option<NodeValue<'v>>, Option<NodeValue<'v>>) -> Result<(), CliError>,
) -> Result<(), CliError> {
    let mut paths = BTreeSet::new();
    for view in [before, after] {
        below(view, root, |node| {
            paths.insert(node.path());
        });
    }
    for path in &paths {
        let (old, new) = (before.find(path), after.find(path));
        let change = match (&old, &new) {
            (None, _) => "created",
            (_, None) => "deleted",
            (Some(old), Some(new)) if old.czxid() != new.czxid() => "replaced",
            (Some(old), Some(new)) if old.data() != new.data() => "set",
            (Some(old), Some(new)) if before.acl(old.acl_id()) != after.acl(new.acl_id()) => "access control list set",
            _ => continue,
        };
        let shown = |view, node: Option<NodeRef<'v>>| {
            node.map(|node| if change.starts_with("access") { acl_of(view, &node) } else { NodeValue::of(node.data()) })
        };
        report(change, path, shown(before, old), shown(after, new))?;
    }
    Ok(())
}

fn acl_of<'v>(view: &TreeView, node: &NodeRef<'_>) -> NodeValue<'v> {
    NodeValue::acl(view.acl(node.acl_id()).iter().map(|acl| (acl.perms as u32, &*acl.scheme, &*acl.id)))
}
