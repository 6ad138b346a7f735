//! `falconer mirror`: one-way replication of a subtree between two ensembles, as a client of both.
//!
//! ```text
//! source ── watch events, listings ──> compare: differences and conflicts ──> target
//! ```

mod acl_poll;
mod compare;
mod counters;
mod endpoint;
mod exact_copy;
mod keeper;
mod migration;
mod records;
mod report;
mod task;
mod verify;
mod wrapped_counters;

use crate::Exit;
use crate::access::ClientSettings;
use crate::connection::ConnectOptions;
use crate::error::CliError;
use crate::path::{self, ServerPath};
use crate::subtree::parents::ParentAcl;
use crate::subtree::transfer::sequence::CounterOptions;
use crate::terminal::typed_flags::TypedFlags;
use clap::Args;
use falconer_client::{Password, SaslLogin};
use falconer_runtime::logging::stderr_line;
use std::path::PathBuf;
use task::MirrorTask;
use wrapped_counters::GivenCounter;

/// Continuously copy a subtree to another ensemble.
///
/// Copies SOURCE to TARGET and then applies every change until stopped. Runs a full comparison
/// periodically and after each reconnect. Never writes to the source. Ephemeral nodes are not
/// copied, and those in the target are kept. The connection options apply to the target; use the
/// --source-* options for the source.
///
/// The copies get new versions, times and zxids. To keep those, as ClickHouse requires, use
/// --to-backup, `falconer restore` and --verify.
#[derive(Args, Debug)]
pub struct Mirror {
    #[command(flatten)]
    typed: TypedFlags,
    /// Subtree to copy: /PATH, or HOST:PORT,.../PATH for another server.
    #[arg(value_parser = path::place_to_read)]
    source: ServerPath,
    /// Path of the copy, in the same form as SOURCE.
    #[arg(value_parser = path::place, required_unless_present = "to_backup")]
    target: Option<ServerPath>,
    /// Copy SOURCE with every Stat into a backup file. Finishes when the source has stopped
    /// changing and, without --once, has no ephemeral nodes.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["target", "verify"])]
    to_backup: Option<PathBuf>,
    /// Compare two ensembles with every Stat, change nothing, and fail if they differ or change
    /// meanwhile. Lists what it excludes.
    #[arg(long, conflicts_with_all = ["overwrite", "compare_every"])]
    verify: bool,
    /// With --verify: accept that the source has deleted empty containers since the copy.
    #[arg(long)]
    allow_reaped: bool,
    /// With --to-backup and --verify: the number of this node's next sequential child, if the
    /// source does not reveal it. Can be repeated.
    #[arg(long, value_name = "PATH=NUMBER", value_parser = GivenCounter::parse)]
    counter: Vec<GivenCounter>,
    /// Exit as soon as a comparison finds no differences.
    #[arg(long)]
    once: bool,
    /// Show the differences without changing anything.
    #[arg(long)]
    dry_run: bool,
    /// Overwrite changes that other clients made to the target, or the file of --to-backup, instead
    /// of failing. A file that the source does not continue is kept as FILE.kept-N.
    #[arg(long)]
    overwrite: bool,
    /// Skip this source path and its descendants. Can be repeated.
    #[arg(long, value_name = "PATH", value_parser = path::node_to_read)]
    exclude: Vec<String>,
    /// Do not copy ACLs; the copies are open to everyone.
    #[arg(long)]
    no_acl: bool,
    #[command(flatten)]
    parent_acl: ParentAcl,
    /// Mirror a source that looks like ClickHouse's tree, although its replicated tables cannot use
    /// a copy with new versions.
    #[arg(long)]
    reset_versions: bool,
    /// Interval between full comparisons. Default: 600, or 10 if the source has no persistent
    /// watches (before ZooKeeper 3.6).
    #[arg(long, value_name = "SECONDS", value_parser = clap::value_parser!(u32).range(1..))]
    compare_every: Option<u32>,
    #[command(flatten)]
    counters: CounterOptions,
    /// Maximum number of nodes to read or write per second. The default does not apply to
    /// --to-backup and --verify.
    #[arg(long, value_name = "NODES", default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..))]
    rate: u32,
    /// Print one JSON object per line.
    #[arg(long)]
    json: bool,
    /// Like --auth, for the source.
    #[arg(
        long,
        value_name = "SCHEME:CREDENTIALS",
        env = "FALCONER_SOURCE_AUTH",
        hide_env_values = true,
        value_parser = crate::tls_options::password
    )]
    source_auth: Vec<Password>,
    /// Like --sasl, for the source.
    #[arg(
        long,
        value_name = "USER:PASSWORD|kerberos",
        env = "FALCONER_SOURCE_SASL",
        hide_env_values = true
    )]
    source_sasl: Option<SaslLogin>,
    /// Like --client-config, for the source. Required for TLS to the source.
    #[arg(long, value_name = "FILE")]
    source_client_config: Option<PathBuf>,
    #[command(flatten)]
    connect: ConnectOptions,
}

impl Mirror {
    /// The `--source-*` options always apply. A source that names no server falls back to the
    /// general options.
    fn source_access(&self) -> Result<ClientSettings, CliError> {
        let file = self
            .source_client_config
            .as_deref()
            .map(ClientSettings::read)
            .transpose()?;
        let (server, mut access) = match (self.source.server.clone(), file) {
            (Some(server), file) => (server, file.unwrap_or_default()),
            (None, Some(file)) if file.names_server => (file.server.clone(), file),
            (None, file) => {
                let general = self.connect.access()?;
                (general.server.clone(), file.unwrap_or(general))
            }
        };
        if !self.source_auth.is_empty() {
            access.set_auth(self.source_auth.iter().map(|auth| auth.0.clone()).collect());
        }
        if let Some(login) = &self.source_sasl {
            access.set_sasl(login.clone());
        }
        Ok(ClientSettings { server, ..access })
    }

    fn target(&self) -> &ServerPath {
        self.target
            .as_ref()
            .expect("clap requires TARGET without --to-backup")
    }

    fn target_access(&self) -> Result<ClientSettings, CliError> {
        let access = self.connect.access()?;
        Ok(ClientSettings {
            server: self.target().server.clone().unwrap_or(access.server),
            ..access
        })
    }

    /// Builds the error for a missing source, which must never cause the copy to be deleted.
    fn no_source(&self) -> CliError {
        CliError::Failed(format!(
            "{} does not exist in the source; the copy was left unchanged",
            self.source.path
        ))
    }

    fn work(&self) -> Result<(), CliError> {
        if self.compare_every.is_some() && (self.once || self.dry_run) {
            stderr_line!("--compare-every has no effect with --once or --dry-run");
        }
        if self.to_backup.is_some() || self.verify {
            self.typed.reject(
                &[
                    "exclude",
                    "no_acl",
                    "acl",
                    "reset_versions",
                    "dry_run",
                    "large_counters",
                ],
                "with --to-backup or --verify, which cover everything",
            )?;
        } else {
            self.typed
                .reject(&["counter"], "without --to-backup or --verify")?;
        }
        if !self.verify {
            self.typed.reject(&["allow_reaped"], "without --verify")?;
        }
        if let Some(file) = &self.to_backup {
            if self.source.server.is_some() {
                let for_target = [
                    "server",
                    "auth",
                    "sasl",
                    "client_config",
                    "tls_ca",
                    "tls_cert",
                    "tls_key",
                ];
                self.typed
                    .reject(&for_target, "without a target; use the --source-* options")?;
            }
            return migration::to_backup(self, file);
        }
        if self.verify {
            return verify::run(self);
        }
        let mut task = MirrorTask::open(self)?;
        let done = if self.dry_run {
            task.show()
        } else {
            task.run()
        };
        task.close();
        done
    }
}

/// Runs the mirror. For a continuous mirror, being stopped by a signal counts as success.
pub(crate) fn run(mirror: &Mirror) -> Exit {
    match mirror.work() {
        Ok(()) => Exit::Clean,
        // Only a dry run has no work besides its output.
        Err(error) if error.is_closed_pipe() && mirror.dry_run => Exit::Clean,
        Err(error) if error.is_closed_pipe() => {
            stderr_line!("the mirror has stopped, because its standard output was closed");
            error.exit()
        }
        Err(error) => {
            stderr_line!("{error}");
            error.exit()
        }
    }
}
