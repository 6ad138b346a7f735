//! `falconer history` and `falconer diff`: changes below a path, with their authors and old values.
//! Both replay a backup or the log that a running server retains, so an old value is exactly what
//! the tree held at that transaction.
//!
//! Neither succeeds if a part of the requested period is missing. Neither shows the nodes in which
//! a restore uploads its backup.

use super::admin_port::{CREDENTIAL_FLAGS, DEFAULT_TIMEOUT, HttpArguments};
use super::archive::BackupArchive;
use super::base::BaseSnapshot;
use super::clock::{ClockOffset, EnsembleClock};
use super::http_client::{AdminServer, save_body};
use super::later_uploads;
use super::moment::{Moment, PointInTime, now_ms, utc};
use super::printer::{ChangeEvent, ChangeOrigin, ChangePrinter, NodeValue};
use super::replay::BackupReplay;
use super::steps::steps;
use crate::error::CliError;
use crate::path;
use crate::storage::private_files;
use crate::terminal::typed_flags::TypedFlags;
use clap::Args;
use falconer_runtime::logging::stderr_line;
use falconer_tree::replacement::PARTS;
use falconer_tree::{NodeRef, TreeState, TreeView};
use falconer_wire::txn::{ArchivedOp, ArchivedTxn, Origin};
use std::collections::BTreeSet;
use std::fs::File;
use std::io::Write;
use std::path::PathBuf;

/// A time this little ahead of the server's clock is the present by another machine's.
const CLOCK_TOLERANCE_MS: i64 = 5000;

/// Source of the history, and output options.
#[derive(Args, Debug)]
pub(super) struct HistorySourceArgs {
    #[command(flatten)]
    typed: TypedFlags,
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
    /// Root of the subtree.
    #[arg(default_value = "/", value_parser = path::node_to_read)]
    path: String,
    /// Start at this point: a duration ago such as 1h, a zxid, or a time, which is in UTC unless it
    /// has an offset.
    #[arg(long, value_name = "MOMENT", value_parser = Moment::parse)]
    since: Option<Moment>,
    /// Stop at this point.
    #[arg(long, value_name = "MOMENT", value_parser = Moment::parse)]
    until: Option<Moment>,
    #[command(flatten)]
    past: HistorySourceArgs,
}

/// Compare a subtree at two points in time.
#[derive(Args, Debug)]
pub struct Diff {
    /// Root of the subtree.
    #[arg(default_value = "/", value_parser = path::node_to_read)]
    path: String,
    /// The earlier point: a duration ago such as 1h, a zxid, or a time, which is in UTC unless it
    /// has an offset.
    #[arg(long, value_name = "MOMENT", value_parser = Moment::parse)]
    since: Moment,
    /// The later point. Default: now.
    #[arg(long, value_name = "MOMENT", value_parser = Moment::parse)]
    until: Option<Moment>,
    #[command(flatten)]
    past: HistorySourceArgs,
}

struct HistorySource {
    archive: BackupArchive,
    /// The path that the user gave, with the chroot of `--server` applied.
    root: String,
    clock: EnsembleClock,
    /// The present, at which the log of a running server ends. A backup knows its own end.
    present_ms: Option<i64>,
    /// The anonymous files of a downloaded archive.
    _downloads: Vec<File>,
}

impl HistorySourceArgs {
    /// The clock of the result can resolve `moments`.
    fn open(&self, path: &str, moments: &[Option<Moment>]) -> Result<HistorySource, CliError> {
        let started_ms = now_ms();
        if let Some(backup) = &self.from {
            self.typed.reject(
                &["http"],
                "with --from, which reads a backup instead of a server",
            )?;
            self.typed.warn(CREDENTIAL_FLAGS, "with --from");
            later_uploads::warn_about(backup);
            let archive = BackupArchive::open(backup)?;
            let measure = || ClockOffset::of_running_backup(&archive);
            return Ok(HistorySource {
                clock: EnsembleClock::for_moments(moments, started_ms, measure),
                archive,
                root: path.into(),
                present_ms: None,
                _downloads: Vec::new(),
            });
        }
        let http = self.server.open(&self.typed, DEFAULT_TIMEOUT)?;
        let root = if http.chroot().is_empty() {
            path.to_owned()
        } else {
            path::join(http.chroot(), path)
        };
        if root != path {
            stderr_line!(
                "showing {root}, because --server has the chroot {}",
                http.chroot()
            );
        }
        let (archive, _downloads) = match http.on_any_server(download_log) {
            // The server purged its log between the two requests.
            Err(CliError::Gone(_)) => http.on_any_server(download_log)?,
            done => done?,
        };
        let status = http.on_any_server(|server| server.status());
        let offset = status.ok().as_ref().and_then(ClockOffset::of_status);
        Ok(HistorySource {
            archive,
            root,
            clock: EnsembleClock::for_moments(moments, started_ms, || offset),
            present_ms: Some(offset.map_or_else(now_ms, ClockOffset::now_ms)),
            _downloads,
        })
    }
}

/// Downloads the oldest snapshot that the server's log continues, and that log.
fn download_log(server: &AdminServer<'_>) -> Result<(BackupArchive, Vec<File>), CliError> {
    let download = |route: &str| -> Result<(File, PathBuf), CliError> {
        let (mut file, path) =
            private_files::anonymous().map_err(super::file_error(&std::env::temp_dir()))?;
        save_body(server.get(route)?, &mut file, &std::env::temp_dir(), |_| ())?;
        Ok((file, path))
    };
    let (snapshot, path) = download("/backup/past")?;
    let base = if snapshot.metadata()?.len() > 0 {
        BaseSnapshot::open(&path)?
    } else {
        BaseSnapshot::default()
    };
    let (log, path) = download(&format!(
        "/backup/changes?after={:x}-{:x}",
        base.position.zxid, base.position.chain
    ))?;
    Ok((BackupArchive::of_server(base, path), vec![snapshot, log]))
}

/// Fails if `until` is earlier than `since`, or than `start`, the state at `since`.
fn check_order(
    since: Option<PointInTime>,
    start: Option<&BackupReplay>,
    until: Option<PointInTime>,
) -> Result<(), CliError> {
    let (Some(since), Some(until)) = (since, until) else {
        return Ok(());
    };
    if until.comes_before(since)
        || start.is_some_and(|start| {
            until.is_before(start.state.applied(), start.time_ms.unwrap_or(i64::MIN))
        })
    {
        return Err(CliError::Usage(format!(
            "--until is earlier than the start, {since}"
        )));
    }
    Ok(())
}

/// Fails if `since` has not come yet, which would read as "nothing has changed". `start` is the
/// state at `since`.
fn check_is_past(
    since: PointInTime,
    start: &BackupReplay,
    present_ms: Option<i64>,
) -> Result<(), CliError> {
    let (PointInTime::Time(since_ms), Some(present_ms)) = (since, present_ms) else {
        return Ok(());
    };
    // The leader's clock, which the transactions carry, may be ahead of this server's.
    if since_ms <= present_ms + CLOCK_TOLERANCE_MS || start.has_later_txn() {
        return Ok(());
    }
    Err(CliError::Usage(format!(
        "--since {since} UTC is in the future: the server's time is {} UTC. Give a local time its \
         offset, such as +02:00",
        utc(present_ms)
    )))
}

impl HistoryCommand {
    pub(crate) fn run(&self) -> Result<(), CliError> {
        let HistorySource {
            archive,
            root,
            clock,
            present_ms,
            _downloads,
        } = self.past.open(&self.path, &[self.since, self.until])?;
        let since = self.since.map(|since| clock.resolve(since));
        let until = self.until.map(|until| clock.resolve(until));
        check_order(since, None, until)?;
        let (mut replay, mut is_complete) = HistoryCommand::start(&archive, since, until)?;
        since.map_or(Ok(()), |since| check_is_past(since, &replay, present_ms))?;
        let mut printer = ChangePrinter::new(self.past.json, self.past.full);
        loop {
            let reached =
                replay.forward(until.unwrap_or(PointInTime::END), |state, txn, client| {
                    let origin = ChangeOrigin::of(
                        txn.zxid.to_native(),
                        txn.time_ms.to_native(),
                        txn.session.to_native(),
                    );
                    let origin = ChangeOrigin {
                        client: client.cloned(),
                        ..origin
                    };
                    TxnReporter {
                        root: &root,
                        state,
                        origin,
                        to: &mut printer,
                    }
                    .report(txn)
                })?;
            printer.out.flush()?;
            if reached || archive.ends_after(&replay, until) {
                break;
            }
            let Some(next) = archive.base_after(&replay) else {
                archive.check_end(&replay, until)?;
                break;
            };
            stderr_line!("the backup {}", archive.gap_text(&replay, next));
            replay = archive.start(next)?;
            is_complete = false;
        }
        if is_complete {
            Ok(())
        } else {
            Err(CliError::Gone(
                "the history is incomplete: changes may be missing from the output".into(),
            ))
        }
    }

    /// Returns the state at `--since` and true, or else the next available state and false.
    fn start(
        archive: &BackupArchive,
        since: Option<PointInTime>,
        until: Option<PointInTime>,
    ) -> Result<(BackupReplay, bool), CliError> {
        let Some(since) = since else {
            let first = &archive.bases[0];
            if let Some(until) =
                until.filter(|until| matches!(archive.starts_by(first, *until), Ok(false)))
            {
                return archive.state_at(Some(until)).map(|state| (state, true));
            }
            if first.path.is_some() {
                stderr_line!(
                    "the available history starts after zxid {}",
                    first.position.zxid
                );
            }
            return Ok((archive.start(first)?, true));
        };
        match archive.state_at(Some(since)) {
            Ok(start) => check_order(Some(since), Some(&start), until).map(|()| (start, true)),
            Err(missing @ CliError::Gone(_)) => {
                let Some(next) = archive
                    .bases
                    .iter()
                    .find(|base| matches!(archive.starts_by(base, since), Ok(false)))
                else {
                    return Err(missing);
                };
                stderr_line!("{missing}");
                Ok((archive.start(next)?, false))
            }
            Err(error) => Err(error),
        }
    }
}

fn is_below(root: &str, path: &str) -> bool {
    root == path::ROOT
        || path
            .strip_prefix(root)
            .is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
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
            let session = txn.session.to_native();
            // A session without an owner comes from ZooKeeper, whose log does not say how it ended.
            let is_native = state
                .session(session)
                .is_some_and(|record| record.owner != Origin::default());
            let cause = if txn.has_client() {
                "closed"
            } else {
                "expired"
            };
            self.origin.cause = is_native.then_some(cause);

            let paths = state.ephemerals(session);
            return paths
                .iter()
                .rev()
                .try_for_each(|path| self.report_change("session ended", path, None));
        }
        if let ArchivedOp::Replace = txn.op {
            // A restore with an invalid snapshot changed nothing.
            let Ok(after) = state.replacement(
                txn.session.to_native(),
                txn.zxid.to_native(),
                txn.time_ms.to_native(),
            ) else {
                return Ok(());
            };
            return differences(state, &after, self.root, |change, path, old, new| {
                let change = format!("{change} by a backup");
                self.to.print(&ChangeEvent {
                    origin: Some(self.origin.clone()),
                    change: &change,
                    path,
                    old,
                    new,
                })
            });
        }
        for step in steps(&txn.op)
            .into_iter()
            .filter(|step| !step.path.is_empty())
        {
            if !step.is_subtree {
                self.report_change(&step.what, step.path, step.data)?;
                continue;
            }
            let mut paths = Vec::new();
            below(state, step.path, |node| paths.push(node.path()));
            paths
                .iter()
                .rev()
                .try_for_each(|path| self.report_change(&step.what, path, None))?;
        }
        Ok(())
    }

    fn report_change(
        &mut self,
        change: &str,
        path: &str,
        new: Option<NodeValue<'_>>,
    ) -> Result<(), CliError> {
        if !is_below(self.root, path) || is_below(PARTS, path) {
            return Ok(());
        }
        // The node is absent if this transaction creates it.
        let old = self.state.find(path).map(|node| match new {
            Some(NodeValue::Acl { .. }) => acl_of(self.state, &node),
            _ => NodeValue::of(node.data()),
        });
        self.to.print(&ChangeEvent {
            origin: Some(self.origin.clone()),
            change,
            path,
            old,
            new,
        })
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
    pub(crate) fn run(&self) -> Result<(), CliError> {
        let source = self
            .past
            .open(&self.path, &[Some(self.since), self.until])?;
        let since = source.clock.resolve(self.since);
        let until = self.until.map(|until| source.clock.resolve(until));
        check_order(Some(since), None, until)?;
        let mut start = source.archive.state_at(Some(since))?;
        check_order(Some(since), Some(&start), until)?;
        check_is_past(since, &start, source.present_ms)?;
        let before = start.state.publish();
        let past = source.archive.advance(start, until)?;
        let mut printer = ChangePrinter::new(self.past.json, self.past.full);
        differences(
            &before,
            &past.state,
            &source.root,
            |change, path, old, new| {
                printer.print(&ChangeEvent {
                    origin: None,
                    change,
                    path,
                    old,
                    new,
                })
            },
        )?;
        Ok(printer.out.flush()?)
    }
}

/// Reports each node at or below `root` that differs, with the kind of change, the path, and the
/// old and new values.
fn differences<'v>(
    before: &'v TreeView,
    after: &'v TreeView,
    root: &str,
    mut report: impl FnMut(
        &str,
        &str,
        Option<NodeValue<'v>>,
        Option<NodeValue<'v>>,
    ) -> Result<(), CliError>,
) -> Result<(), CliError> {
    let mut paths = BTreeSet::new();
    for view in [before, after] {
        below(view, root, |node| {
            paths.insert(node.path());
        });
    }
    for path in paths.iter().filter(|path| !is_below(PARTS, path)) {
        let old = before.find(path);
        let new = after.find(path);
        let change = match (&old, &new) {
            (None, _) => Some("created"),
            (_, None) => Some("deleted"),
            (Some(old), Some(new)) if old.czxid() != new.czxid() => Some("replaced"),
            (Some(old), Some(new)) => (old.data() != new.data()).then_some("set"),
        };
        if let Some(change) = change {
            let data = |node: Option<NodeRef<'v>>| node.map(|node| NodeValue::of(node.data()));
            report(change, path, data(old), data(new))?;
        }
        if let Some((old, new)) = old
            .zip(new)
            .filter(|(old, new)| before.acl(old.acl_id()) != after.acl(new.acl_id()))
        {
            report(
                "access control list set",
                path,
                Some(acl_of(before, &old)),
                Some(acl_of(after, &new)),
            )?;
        }
    }
    Ok(())
}

fn acl_of<'v>(view: &TreeView, node: &NodeRef<'_>) -> NodeValue<'v> {
    NodeValue::acl(
        view.acl(node.acl_id())
            .iter()
            .map(|acl| (acl.perms as u32, &*acl.scheme, &*acl.id)),
    )
}
