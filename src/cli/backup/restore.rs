//! `falconer restore`: restores a backup into a new data directory, into a subtree of a running
//! ensemble, or over its whole tree.

use super::admin_port::{AdminPort, CREDENTIAL_FLAGS, choose_credentials};
use super::archive::BackupArchive;
use super::clock::{ClockOffset, EnsembleClock};
use super::moment::{Moment, PointInTime, now_ms, utc};
use super::replay::BackupReplay;
use super::subtree::{self, LiveRestoreOptions};
use super::verify::with_restorable_ranges;
use super::{destination, follow, later_uploads};
use crate::connection::ConnectOptions;
use crate::error::CliError;
use crate::output::{CommandOutput, OutputFormat};
use crate::storage::{epochs, new_data_dir};
use crate::terminal::ensemble_prompt::describe_ensemble;
use crate::terminal::typed_flags::TypedFlags;
use crate::{Serve, ServeFlags, path};
use clap::Args;
use falconer_config::Settings;
use falconer_core::pipeline::new_data_dir::{NewDataDir, apply};
use falconer_runtime::data_dir::FileDisk;
use falconer_runtime::logging::stderr_line;
use falconer_tree::TreeState;
use falconer_tree::path::{CONFIG, hash};
use falconer_wire::batch::LogPosition;
use falconer_wire::members::Members;
use falconer_wire::txn::{Change, Op};
use falconer_wire::zxid::Zxid;
use serde_json::json;
use std::io::IsTerminal;
use std::path::PathBuf;
use std::time::Duration;
use xxhash_rust::xxh3::xxh3_128;

const CHOOSE_PROCEDURE: &str = "this server has peers, so choose how they get the data. Nothing was changed\n\
    --new-ensemble (recommended): restore this voter only, and start the others empty. A server \
    that has kept old data is rejected\n\
    --every-server: restore each server to the same zxid. A server that keeps the data of an \
    earlier restore can displace new writes";

/// Restore a backup into a data directory or a running ensemble.
#[derive(Args, Debug)]
pub struct Restore {
    #[command(flatten)]
    typed: TypedFlags,
    /// A file written by `backup` or the console, or a directory written by `backup --follow`. A
    /// file may be compressed with gzip, and - is standard input.
    backup: PathBuf,
    /// Configuration file of the server whose data directory to create.
    config: Option<PathBuf>,
    /// Restore to this point: a zxid, a duration ago such as 15m, or a time, which is in UTC
    /// unless it has an offset. Default: the end of the backup.
    #[arg(long, value_name = "MOMENT", value_parser = Moment::parse)]
    at: Option<Moment>,
    /// Restore to the point just before this transaction, such as a delete that `history` shows.
    #[arg(long, value_name = "ZXID", value_parser = parse_before, conflicts_with = "at")]
    before: Option<Zxid>,
    /// Data directory to create.
    #[arg(long, value_name = "DIR")]
    data_dir: Option<String>,
    /// ID of the new server, 0 to 65534.
    #[arg(long, value_name = "N")]
    id: Option<u16>,
    /// Restore on this voter only. Start the other servers empty, and they fetch the data.
    #[arg(long, conflicts_with = "running")]
    new_ensemble: bool,
    /// Restore on every server, each to the same zxid. A server that keeps the data of an earlier
    /// restore can displace new writes, which --new-ensemble rules out.
    #[arg(long, conflicts_with_all = ["running", "new_ensemble"])]
    every_server: bool,
    /// Continue above this zxid, which clients have seen since the backup.
    #[arg(long, value_name = "ZXID", value_parser = epochs::parse_after, conflicts_with = "running")]
    after: Option<Zxid>,
    /// Restore this subtree of a running ensemble.
    #[arg(
        long,
        value_name = "PATH",
        value_parser = path::node,
        group = "running",
        conflicts_with_all = ["config", "data_dir", "id"]
    )]
    path: Option<String>,
    /// Replace the whole tree of a running ensemble atomically. All sessions end.
    #[arg(long, group = "running", conflicts_with_all = ["config", "data_dir", "id"])]
    everything: bool,
    #[command(flatten)]
    live: LiveRestoreOptions,
    #[command(flatten)]
    format: OutputFormat,
    #[command(flatten)]
    admin: AdminPort,
    #[command(flatten)]
    connect: ConnectOptions,
}

fn parse_before(text: &str) -> Result<Zxid, String> {
    match Moment::parse(text) {
        Ok(Moment::Fixed(PointInTime::Zxid(zxid))) if zxid > Zxid::ZERO => Ok(zxid),
        _ => Err("expected the zxid of a transaction, such as 0x500000012".into()),
    }
}

impl Restore {
    pub(crate) fn run(&self) -> Result<(), CliError> {
        let started_ms = now_ms();
        if self.config.is_none()
            && self.data_dir.is_none()
            && self.path.is_none()
            && !self.everything
        {
            let why = "no restore target: give CONFIG or --data-dir for a new server, or --path \
                       or --everything for a running ensemble";
            return Err(CliError::Usage(why.into()));
        }
        if self.path.is_some() {
            self.typed
                .warn(&["token_file"], "with --path, which uses the client port");
        } else if self.everything {
            self.typed
                .warn(&["sasl"], "with --everything, which uses the admin port");
            self.typed
                .warn(&["in_steps"], "with --everything, which is always atomic");
            self.typed.reject(
                &["large_counters"],
                "with --everything, which restores every counter",
            )?;
        } else {
            let reason = "when restoring into a data directory; to restore a running ensemble, \
                          use --everything or --path instead";
            self.typed
                .reject(&["server", "http", "large_counters"], reason)?;
            self.typed.warn(
                &[CREDENTIAL_FLAGS, &["in_steps"]].concat(),
                "when restoring into a data directory",
            );
        }
        later_uploads::check_is_selected(&self.backup)?;
        let archive = BackupArchive::open(&self.backup)?;
        let mut past = archive
            .state_at(self.point(&archive, started_ms))
            .map_err(|error| with_restorable_ranges(&archive, error))?;
        if self.at.is_some() || self.before.is_some() {
            past.time_ms = past.time_ms.or_else(|| archive.base_time_ms(&past));
        }
        let mut out = CommandOutput::new(self.format.json, false);
        if let Some(path) = &self.path {
            self.admin.check_agrees(
                self.connect.server(),
                &self.connect.access()?,
                self.timeout(),
            )?;
            let mut connection = self.connect.open()?;
            // A file has only one state.
            if self.backup.is_dir() || self.at.is_some() || self.before.is_some() {
                stderr_line!("using the state {}", as_of(&past));
            }
            let done = subtree::run(&mut connection, &mut out, &past.state, path, &self.live);
            connection.close();
            return done;
        }
        if self.everything {
            self.replace_everything(past, &mut out)
        } else {
            self.make_data_dir(past, &archive, &mut out)
        }
    }

    /// Returns the point to restore, or `None` for the end of the backup.
    fn point(&self, archive: &BackupArchive, started_ms: i64) -> Option<PointInTime> {
        if let Some(zxid) = self.before {
            return Some(PointInTime::Zxid(zxid.previous()));
        }
        let ask_target = || {
            // A restore into a data directory contacts no server.
            let access = self.connect.access().ok();
            let access = access.filter(|_| self.path.is_some() || self.everything)?;
            let by_client_port = self.path.is_some() || !self.admin.is_named();
            if by_client_port {
                return ClockOffset::of_ensemble(&access, archive);
            }
            let http = self
                .admin
                .open(self.connect.server(), &access, self.timeout());
            ClockOffset::of_member(&http.ok()?.pin().ok()?.status, archive)
        };
        let measure = || ask_target().or_else(|| ClockOffset::of_running_backup(archive));
        Some(EnsembleClock::for_moments(&[self.at], started_ms, measure).resolve(self.at?))
    }

    fn timeout(&self) -> Duration {
        Duration::from_secs(self.connect.timeout_s().into())
    }

    fn make_data_dir(
        &self,
        past: BackupReplay,
        archive: &BackupArchive,
        out: &mut CommandOutput,
    ) -> Result<(), CliError> {
        let settings = ServeFlags {
            data_dir: self.data_dir.clone(),
            id: self.id,
            ..ServeFlags::default()
        };
        let serve = Serve {
            config: self.config.clone(),
            settings,
        };
        let loaded = serve
            .load_for_data()
            .map_err(|error| CliError::Usage(error.to_string()))?;
        let config = &loaded.config;
        let myid = config.data.dir.join("myid");
        let has_peers = match &config.ensemble {
            Some(ensemble) => ensemble.servers.len() > 1,
            // Without a configuration file, the backup shows whether the id belongs to an ensemble.
            None if self.config.is_none() && (self.id.is_some() || myid.exists()) => past
                .state
                .members()
                .and_then(|text| Members::parse(text).ok())
                .is_some_and(|members| members.servers().len() > 1),
            None => false,
        };
        if self.new_ensemble {
            check_is_voter(config)?;
        } else if self.every_server {
            self.check_repeatable(&past)?;
        } else if has_peers {
            return Err(CliError::Usage(CHOOSE_PROCEDURE.into()));
        }
        let is_migration = archive.newest().is_migration();
        destination::check_directories(config, self.config.is_some(), is_migration)?;
        // A recovery from a backup must not be held up, and without a configuration file the
        // settings are only a guess.
        let misfits = destination::misfits(&past.state, &loaded);
        if is_migration && self.config.is_some() && !misfits.is_empty() {
            return Err(CliError::Usage(format!(
                "clients could not write to this tree: {}. Nothing was changed",
                misfits.join("; ")
            )));
        }
        for misfit in misfits {
            stderr_line!("warning: the server's settings may not allow writes: {misfit}");
        }

        let disk = FileDisk::open(&config.data.dir, &config.data.log_dir)
            .map_err(|error| CliError::Failed(error.to_string()))?;
        let zxid = past.state.applied();
        let as_of = as_of(&past);
        let mut state = past.state;
        clear_membership(&mut state);
        let chain = self.first_chain_hash(&state)?;
        let seen = zxid
            .max(archive.last_known_zxid())
            .max(self.after.unwrap_or_default());
        let new_dir = NewDataDir {
            server: config.server.id.into(),
            cluster: xxh3_128(&chain.to_le_bytes()),
            position: LogPosition {
                zxid: state.applied(),
                chain,
            },
            epoch: epochs::of_new_history(disk.dirs().0, seen),
        };
        new_data_dir::create(&disk, &new_dir, &mut state)
            .map_err(|error| CliError::Failed(error.to_string()))?;
        if let Some(id) = self.id.filter(|_| !myid.exists()) {
            std::fs::write(&myid, format!("{id}\n")).map_err(super::file_error(&myid))?;
        }

        let dir = config.data.dir.display();
        let nodes = state.node_count();
        let sessions = state.session_count();
        let id = config.server.id;
        out.result(
            &json!({
                "data_dir": dir.to_string(),
                "nodes": nodes,
                "sessions": sessions,
                "zxid": zxid.to_string(),
                "time_ms": past.time_ms,
                "server": id,
            }),
            format_args!("{dir}: {nodes} nodes and {sessions} sessions {as_of}, for server {id}"),
        )?;
        if has_peers || self.new_ensemble || self.every_server {
            stderr_line!("note: {}", self.next_step());
        }
        Ok(())
    }

    fn next_step(&self) -> &'static str {
        if self.new_ensemble {
            "do not restore the other servers. Move their data files aside, and start all servers"
        } else {
            "restore every other server to this zxid before you start any of them"
        }
    }

    /// Returns the start of the hash chain, from which the cluster id follows. Without
    /// `--new-ensemble`, all servers that are restored to the same point must get the same one.
    fn first_chain_hash(&self, state: &TreeState) -> Result<u128, CliError> {
        if self.new_ensemble {
            return new_data_dir::random().map_err(|error| CliError::Failed(error.to_string()));
        }
        let digest = state.digest().expect("backups are loaded with a digest");
        let zxid = state.applied().0;
        Ok(xxh3_128(
            &[digest.to_le_bytes().as_slice(), &zxid.to_le_bytes()].concat(),
        ))
    }

    /// Fails if the same command would select another state on the next server of the ensemble.
    fn check_repeatable(&self, past: &BackupReplay) -> Result<(), CliError> {
        let why = match self.at {
            Some(at) if at.is_relative() => "a duration selects another point on each server",
            None if self.before.is_none() && follow::is_growing(&self.backup) => {
                "the backup is still growing, so its end differs for each server"
            }
            _ => return Ok(()),
        };
        let zxid = past.state.applied();
        Err(CliError::Usage(format!(
            "{why}, and they would not form an ensemble. Nothing was changed; use --at {zxid} on \
             every server, or --new-ensemble on one"
        )))
    }

    fn replace_everything(
        &self,
        mut past: BackupReplay,
        out: &mut CommandOutput,
    ) -> Result<(), CliError> {
        let nodes = past.state.node_count() - past.state.ephemeral_count();
        let zxid = past.state.applied();
        let as_of = as_of(&past);
        let mut access = self.connect.access()?;
        choose_credentials(&self.typed, &mut access);
        let http = self
            .admin
            .open(self.connect.server(), &access, self.timeout())?;
        if !http.chroot().is_empty() {
            let chroot = http.chroot();
            return Err(CliError::Usage(format!(
                "--everything replaces the whole tree, but --server has the chroot {chroot}; \
                 remove the chroot, or restore it with --path /"
            )));
        }
        let server = http.pin();
        // An invocation that cannot change anything works without a server, unless it names one.
        let is_preview = self.live.dry_run || (!self.live.yes && !std::io::stdin().is_terminal());
        let target = match &server {
            Ok(server) => describe_ensemble(&server.address, &server.status),
            Err(CliError::NoServer(_))
                if is_preview && !self.admin.names_target(self.connect.server(), &access) =>
            {
                "the ensemble at the default address, which does not respond".into()
            }
            Err(_) => return server.map(drop),
        };
        let summary = format!(
            "{target}: all data is replaced with {nodes} nodes {as_of}, and every session ends"
        );
        if self.live.dry_run {
            return out.result(
                &json!({ "nodes": nodes, "zxid": zxid.to_string(), "time_ms": past.time_ms }),
                summary,
            );
        }
        if !self.live.yes {
            out.confirm(&summary)?;
        }
        let response = http.restore(&server?, past.state.publish())?;
        let response: serde_json::Value = serde_json::from_reader(response).map_err(|error| {
            CliError::NoServer(format!(
                "cannot read the response; the restore may or may not have been applied: {error}"
            ))
        })?;
        let done_at = response["last_zxid"].as_str().unwrap_or("unknown");
        out.result(
            &json!({
                "done_at_zxid": done_at,
                "nodes": nodes,
                "zxid": zxid.to_string(),
                "time_ms": past.time_ms,
            }),
            format_args!("done at zxid {done_at}: {nodes} nodes {as_of}"),
        )
    }
}

/// Names the state by its last transaction.
fn as_of(past: &BackupReplay) -> String {
    let zxid = past.state.applied();
    match past.time_ms {
        Some(ms) => format!("as of zxid {zxid}, {} UTC", utc(ms)),
        None => format!("as of zxid {zxid}"),
    }
}

/// An observer never leads, so the other servers could not fetch its data.
fn check_is_voter(config: &Settings) -> Result<(), CliError> {
    let id = config.server.id;
    let mut servers = config
        .ensemble
        .iter()
        .flat_map(|ensemble| &ensemble.servers);
    if servers.any(|server| server.id == id && server.observer) {
        return Err(CliError::Usage(format!(
            "server {id} is an observer. Nothing was changed; use --new-ensemble on a voter"
        )));
    }
    Ok(())
}

/// Clears the stored membership, so that the configuration file defines it.
fn clear_membership(state: &mut TreeState) {
    if state.members().is_some() {
        let change = Change::SetData {
            path: CONFIG,
            path_hash: hash(CONFIG),
            data: Some(b""),
            version: 0,
        };
        apply(state, 0, Op::Change(change));
    }
}
