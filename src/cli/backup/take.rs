//! `falconer backup`: saves the tree of a running server to a file, or continuously to a directory.
//!
//! A snapshot has every write that was acknowledged before the command started. A file gets its
//! final name only after it has been fsynced and verified.

use super::admin_port::{DEFAULT_TIMEOUT, HttpArguments};
use super::base::{BaseSnapshot, VerifiedBase};
use super::follow::{self, FollowOptions};
use super::http_client::{AdminServer, HttpClient, save_body};
use super::source::{STATUS_TIMEOUT, confirm_current};
use super::target::{BackupTarget, receives_messages, standard_output};
use super::{STANDARD_STREAM, file_error, pipe, replaced};
use crate::error::CliError;
use crate::output::{CommandOutput, OutputFormat};
use crate::storage::private_files::{self, Unfinished};
use crate::terminal::progress::ByteProgress;
use crate::terminal::typed_flags::TypedFlags;
use clap::Args;
use falconer_client::blocking::http::ResponseBody;
use falconer_runtime::logging::stderr_line;
use std::fs::{self, File};
use std::io::{self, IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::time::Instant;

/// File extension of a download in progress.
pub(super) const UNFINISHED: &str = "unfinished";

/// Back up all data of a running ensemble.
#[derive(Args, Debug)]
pub struct Backup {
    #[command(flatten)]
    typed: TypedFlags,
    /// File or named pipe to write, or - for standard output.
    #[arg(value_name = "FILE", required_unless_present = "follow")]
    file: Option<PathBuf>,
    /// Replace an existing file once the new backup is complete. A backup of another ensemble or of
    /// a later state is kept as FILE.kept-N.
    #[arg(long, conflicts_with = "follow")]
    overwrite: bool,
    /// Save the server's state without asking a quorum whether it is current, as on a server that
    /// has lost its quorum. The backup may lack acknowledged writes.
    #[arg(long, conflicts_with = "follow")]
    allow_stale: bool,
    /// Back up continuously into this directory until stopped, for point-in-time restore.
    #[arg(long, value_name = "DIR", conflicts_with = "file")]
    follow: Option<PathBuf>,
    #[command(flatten)]
    follow_options: FollowOptions,
    #[command(flatten)]
    format: OutputFormat,
    #[command(flatten)]
    server: HttpArguments,
}

impl Backup {
    pub(crate) fn run(&self) -> Result<(), CliError> {
        let open = || {
            self.server.open(
                &self.typed,
                if self.follow.is_some() {
                    STATUS_TIMEOUT
                } else {
                    DEFAULT_TIMEOUT
                },
            )
        };
        let mut tls_files = self.server.tls_files();
        let http = open()?;
        let reopen =
            || (std::mem::replace(&mut tls_files, self.server.tls_files()) != tls_files).then(open);
        let mut out = CommandOutput::new(self.format.json, false);
        out.ignore_closed_pipe();
        if !http.chroot().is_empty() {
            stderr_line!(
                "a backup contains the whole tree, not only the chroot {}",
                http.chroot()
            );
        }
        match &self.follow {
            Some(dir) if dir == STANDARD_STREAM => Err(CliError::Usage(
                "--follow needs a directory, and cannot write to standard output".into(),
            )),
            Some(dir) => follow::run(dir, http, reopen, &self.follow_options, out),
            None => {
                let name = self.file.as_ref().expect("clap requires FILE or --follow");
                self.take(&http, name, &mut out)
            }
        }
    }

    fn take(
        &self,
        http: &HttpClient,
        name: &Path,
        out: &mut CommandOutput,
    ) -> Result<(), CliError> {
        let target = BackupTarget::of(name)?;
        let start = Instant::now();
        let verified = match &target {
            BackupTarget::File(file) => self.save_to_file(http, file)?,
            BackupTarget::StandardOutput => self.save_to_stream(http, standard_output()?, name)?,
            BackupTarget::Stream => {
                let stream = File::options().write(true).open(name);
                self.save_to_stream(http, stream.map_err(file_error(name))?, name)?
            }
        };

        let mib = verified.bytes as f64 / f64::from(1 << 20);
        let seconds = start.elapsed().as_secs_f64();
        let nodes = verified.nodes;
        let sessions = verified.sessions;
        let zxid = verified.zxid;
        let record = verified.record(name);
        let line = format!(
            "{}: {nodes} nodes and {sessions} sessions as of zxid {zxid}, {mib:.1} MiB in {seconds:.1} s, verified",
            name.display()
        );
        match target {
            BackupTarget::StandardOutput if out.json => writeln!(io::stderr(), "{record}")?,
            BackupTarget::StandardOutput => stderr_line!("{line}"),
            BackupTarget::File(_) | BackupTarget::Stream => out.result(&record, line)?,
        }
        Ok(())
    }

    fn save_to_file(&self, http: &HttpClient, file: &Path) -> Result<VerifiedBase, CliError> {
        check_vacant(file, self.overwrite)?;
        let (downloaded, base, verified) =
            http.on_any_server(|server| download(self.request(server)?, file, true))?;
        if self.overwrite {
            replaced::keep_unless_older(file, &base)?;
        }
        publish(downloaded, file, self.overwrite)?;
        Ok(verified)
    }

    fn save_to_stream(
        &self,
        http: &HttpClient,
        mut stream: File,
        name: &Path,
    ) -> Result<VerifiedBase, CliError> {
        if stream.is_terminal() {
            return Err(CliError::Usage(
                "a backup cannot be written to a terminal; name a file, or redirect the output"
                    .into(),
            ));
        }
        if receives_messages(&stream) {
            return Err(CliError::Usage(
                "standard error goes to the same place as the backup, and would corrupt it; \
                 redirect it elsewhere"
                    .into(),
            ));
        }
        // No other server can take over once the first byte is written.
        let body = http.on_any_server(|server| self.request(server))?;
        pipe::copy(body, &mut stream, name)
    }

    fn request(&self, server: &AdminServer<'_>) -> Result<ResponseBody, CliError> {
        if self.allow_stale {
            return server.get("/backup?stale=true");
        }
        confirm_current(server).map_err(name_ways_forward)?;
        server.get("/backup")
    }
}

fn name_ways_forward(unconfirmed: CliError) -> CliError {
    match unconfirmed {
        CliError::NoServer(why) => CliError::NoServer(format!(
            "{why}. Name more servers, or use --allow-stale to save this one's state, which may \
             lack acknowledged writes"
        )),
        other => other,
    }
}

pub(super) fn check_vacant(file: &Path, overwrite: bool) -> Result<(), CliError> {
    if file.is_dir() {
        Err(CliError::Failed(format!(
            "{} already exists as a directory; name a file",
            file.display()
        )))
    } else if !overwrite && file.exists() {
        Err(CliError::Failed(format!(
            "{} already exists; --overwrite replaces it",
            file.display()
        )))
    } else {
        Ok(())
    }
}

/// Creates a file under a unique name that starts with `target`.
pub(super) fn create_beside(target: &Path) -> Result<(Unfinished, File), CliError> {
    let mut path = target.as_os_str().to_owned();
    path.push(format!(
        ".{:08x}.{UNFINISHED}",
        getrandom::u32().map_err(|error| CliError::Failed(error.to_string()))?
    ));
    Unfinished::create(path.into(), |path| {
        private_files::options().create_new(true).open(path)
    })
    .map_err(file_error(target))
}

/// Gives a verified snapshot its final name.
pub(super) fn publish(snapshot: Unfinished, file: &Path, overwrite: bool) -> Result<(), CliError> {
    check_vacant(file, overwrite)?;
    snapshot
        .finish(|snapshot| fs::rename(snapshot, file))
        .map_err(file_error(file))?;
    sync_parent(file)
}

pub(super) fn sync_parent(path: &Path) -> Result<(), CliError> {
    let dir = path
        .parent()
        .filter(|dir| !dir.as_os_str().is_empty())
        .unwrap_or(Path::new("."));
    File::open(dir)
        .and_then(|dir| dir.sync_all())
        .map_err(file_error(dir))
}

/// Downloads, fsyncs and verifies a snapshot, under a unique name that starts with `target`.
pub(super) fn download(
    body: ResponseBody,
    target: &Path,
    show_progress: bool,
) -> Result<(Unfinished, BaseSnapshot, VerifiedBase), CliError> {
    let (unfinished, mut file) = create_beside(target)?;
    let mut progress = ByteProgress::new("saved", show_progress);
    save_body(body, &mut file, target, |bytes| progress.add(bytes))?;
    file.sync_all().map_err(file_error(target))?;
    progress = ByteProgress::new("checked", show_progress);
    let base = BaseSnapshot::open(unfinished.path())?;
    let verified = base.verify(|bytes| progress.add(bytes))?;
    Ok((unfinished, base, verified))
}
