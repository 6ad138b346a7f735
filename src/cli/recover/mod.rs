//! `falconer recover`: inspects the data directory of a server that fails to start, and reports
//! what corruption would lose. Can also create a new data directory from it (see `survivor`). Never
//! modifies the directory.

mod survivor;

use crate::Exit;
use crate::output::print;
use crate::storage::epochs;
use clap::Args;
use falconer_log::disk::Disk;
use falconer_log::loss::describe_loss;
use falconer_log::recovery::{RecoveredLog, RecoveryError};
use falconer_log::salvage::{Salvage, salvage};
use falconer_log::segment;
use falconer_log::verdict::Flaw;
use falconer_runtime::data_dir::FileDisk;
use falconer_runtime::logging::stderr_line;
use falconer_wire::shell;
use falconer_wire::zxid::Zxid;
use std::path::PathBuf;

/// Arguments of `falconer recover`.
#[derive(Args, Debug)]
pub struct Recover {
    /// Data directory to inspect. No server may be running on it.
    #[arg(long, value_name = "DIR")]
    pub data_dir: PathBuf,
    /// Log directory, if it is separate (dataLogDir).
    #[arg(long, value_name = "DIR")]
    pub log_dir: Option<PathBuf>,
    /// Show what the directory contains and what would be lost.
    #[arg(long, required_unless_present = "from_this_server")]
    pub show: bool,
    /// Create the data of a new ensemble in NEW_DIR from this server's data, and print the next
    /// steps. Use it only if a majority of the servers is permanently lost. Acknowledged writes
    /// that this server does not have are lost.
    #[arg(long, value_name = "NEW_DIR", conflicts_with = "show")]
    pub from_this_server: Option<PathBuf>,
    /// With --from-this-server: a server with the old data stops when it meets the new ensemble,
    /// and stays stopped.
    #[arg(long, requires = "from_this_server", conflicts_with = "show")]
    supersede: bool,
    /// With --from-this-server: servers with the old data keep running, as they must if the new
    /// ensemble is only a copy.
    #[arg(long, requires = "from_this_server", conflicts_with_all = ["show", "supersede"])]
    no_supersede: bool,
    /// With --from-this-server: continue above this zxid (0x... or decimal), which clients have
    /// seen.
    #[arg(
        long,
        value_name = "ZXID",
        value_parser = epochs::parse_after,
        requires = "from_this_server",
        conflicts_with = "show"
    )]
    after: Option<Zxid>,
}

impl Recover {
    /// Whether the servers that keep the old data must stop, if the operator has chosen.
    fn supersedes(&self) -> Option<bool> {
        (self.supersede || self.no_supersede).then_some(self.supersede)
    }
}

/// Prints to standard output. Exits with 0 if the directory is intact (or, with `--show`, empty)
/// and with 3 if it is corrupt or incomplete.
pub(crate) fn run(recover: &Recover) -> Exit {
    let log_dir = recover.log_dir.as_ref().unwrap_or(&recover.data_dir);
    let disk = match FileDisk::open_existing(&recover.data_dir, log_dir) {
        Ok(disk) => disk,
        Err(error) => {
            stderr_line!("{error}");
            return Exit::Failed;
        }
    };
    let mut inspected = describe_loss(&disk);
    let mut absent = None;
    if !matches!(inspected, Ok(Ok(_)))
        && let Some(salvaged) = salvage(&disk)
    {
        absent = Some(describe_missing(&disk, &salvaged));
        inspected = Ok(Ok(Box::new(salvaged.log)));
    }
    if let Ok(Ok(found)) = &inspected
        && let Some(flaw) = disk.flaw_of(found)
        // The report of a rebuild names that loss itself.
        && (recover.show || !matches!(flaw, Flaw::StaleLog(_)))
    {
        let flaw = disk.describe_flaw(&flaw);
        absent = Some(absent.map_or(flaw.clone(), |absent| format!("{flaw}; {absent}")));
    }
    let (mut text, exit) = match (inspected, &recover.from_this_server) {
        (Ok(Ok(found)), Some(new)) => match survivor::rebuild(&disk, &found, new, recover) {
            Ok(text) => (
                absent.map_or(String::new(), |absent| format!("Warning: {absent}.\n")) + &text,
                Exit::Clean,
            ),
            Err(error) => {
                let cause = absent.map_or(String::new(), |absent| format!("{absent}\n"));
                stderr_line!("{cause}{error}{}", quarantine_hint(&disk));
                return error.exit();
            }
        },
        (Ok(Ok(found)), None) => match absent {
            Some(absent) => {
                let last = found.tail.zxid;
                (
                    format!(
                        "incomplete: {absent}. --from-this-server keeps the transactions up to \
                         zxid {last}"
                    ),
                    Exit::Corrupt,
                )
            }
            None => (describe(&found), Exit::Clean),
        },
        (Ok(Err(loss)), _) => (loss.to_string(), Exit::Corrupt),
        (Err(empty @ RecoveryError::Unformatted { .. }), _) => (
            empty.to_string(),
            if recover.show {
                Exit::Clean
            } else {
                Exit::Failed
            },
        ),
        (Err(error), _) => (error.to_string(), Exit::Corrupt),
    };
    if exit == Exit::Corrupt
        && recover.log_dir.is_none()
        && !disk
            .list()
            .is_ok_and(|names| names.iter().any(|name| segment::slot_of(name).is_some()))
    {
        text += "\nIf the log is in a separate directory (dataLogDir), add --log-dir";
    }
    print(text + &quarantine_hint(&disk) + "\n", exit)
}

fn describe_missing(disk: &FileDisk, salvaged: &Salvage) -> String {
    let paths: Vec<String> = salvaged
        .missing
        .iter()
        .map(|name| disk.path(name))
        .collect();
    let what = if salvaged.is_overwritten {
        "a server of another ensemble has overwritten these files"
    } else {
        "missing or truncated files"
    };
    let mut text = format!("{what}: {}. Any writes in them are lost", paths.join(", "));
    if salvaged.has_later_segments {
        text += &format!(
            ". The writes after the gap cannot be applied; `falconer inspect --full --after {} \
             {}/log.*` lists them",
            salvaged.log.tail.zxid,
            shell::quote(disk.dirs().1.display())
        );
    }
    text
}

/// Returns a further line if the server has quarantined files, which may hold more data than its
/// current ones.
fn quarantine_hint(disk: &FileDisk) -> String {
    let Some(path) = disk.first_quarantine() else {
        return String::new();
    };
    format!(
        "\nThis server also has quarantined files, such as {}. To use those, name their directory \
         with --data-dir",
        path.display()
    )
}

fn describe(found: &RecoveredLog) -> String {
    let snapshot = match &found.snapshot {
        Some(pointer) => format!(
            "the snapshot at zxid {} ({} bytes)",
            pointer.position.zxid, pointer.bytes
        ),
        None => "no snapshot".to_string(),
    };
    let torn = match &found.cut {
        Some((file, offset)) => {
            format!(
                "\n{file}: torn write at byte {offset}; it was never acknowledged and will be \
                 truncated at the next start"
            )
        }
        None => String::new(),
    };
    let missing = found.missing().map(|zxid| {
        format!(
            "\nother servers acknowledged transactions up to zxid {zxid}, which this server does \
             not have"
        )
    });
    format!(
        "intact: {snapshot} and the log up to zxid {}{torn}{}",
        found.tail.zxid,
        missing.unwrap_or_default()
    )
}
