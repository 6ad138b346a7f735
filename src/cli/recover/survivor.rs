//! `falconer recover --from-this-server`: creates a new ensemble from one server after a majority
//! is permanently lost.
//!
//! Writes the new data directory, and prints the steps that install it. The old directory is not
//! modified.

use crate::Exit;
use crate::storage::epochs;
use crate::storage::new_data_dir::{self, NewDataDirError, random};
use falconer_core::pipeline::LoadError;
use falconer_core::pipeline::survivor::Survivor;
use falconer_log::recovery::RecoveredLog;
use falconer_runtime::data_dir::{FileDisk, FilesError, outside_quarantine};
use falconer_runtime::hash_seed;
use falconer_wire::members::{IDS, Member, Members};
use falconer_wire::shell;
use falconer_wire::zxid::Zxid;
use falconer_zab::peer::lineage;
use std::path::{Path, PathBuf};

#[derive(Debug, thiserror::Error)]
pub(crate) enum SurvivorError {
    #[error(transparent)]
    Files(#[from] FilesError),
    #[error(transparent)]
    Load(#[from] LoadError),
    #[error(transparent)]
    Begin(#[from] NewDataDirError),
    #[error(
        "this server has no data to recover. Check that its data and log directories are mounted; \
         otherwise use another server, or restore a backup"
    )]
    Empty,
    #[error("the data does not record this server's id: write the id (0 to 65534) to {} and run \
             the command again", .0.display())]
    NoServerId(PathBuf),
    #[error(
        "this server has peers, so choose what happens if they return with their old data. Nothing \
         was changed\n\
         --supersede (to recover from a disaster): they stop when they meet the new ensemble\n\
         --no-supersede (for a copy to examine or to test with): they keep running, and a majority \
         of them serves clients beside the new ensemble"
    )]
    Undecided,
    #[error("{0}")]
    System(String),
}

impl SurvivorError {
    pub(crate) fn exit(&self) -> Exit {
        match self {
            SurvivorError::Undecided => Exit::Usage,
            _ => Exit::Failed,
        }
    }
}

/// Creates the data directory `new` from the data `found` on `old`. Returns the report and the next
/// steps for the operator.
pub(crate) fn rebuild(
    old: &FileDisk,
    found: &RecoveredLog,
    new: &Path,
    options: &super::Recover,
) -> Result<String, SurvivorError> {
    let after = options.after.unwrap_or_default();
    if found.is_empty() {
        return Err(SurvivorError::Empty);
    }
    let data_dir = outside_quarantine(old.dirs().0);
    let log_dir = outside_quarantine(old.dirs().1);
    let mut survivor = Survivor::load(old, found, hash_seed())?;
    survivor.start_after(epochs::highest_around(data_dir).max(after.epoch()));
    let members = survivor.members();
    let server = if members.is_some() {
        server_id(found, data_dir)?
    } else {
        found.superblock.server as u16
    };
    let mut listed = members.iter().flat_map(Members::servers);
    let supersedes = match options.supersedes() {
        None if listed.any(|member| member.id != server) => return Err(SurvivorError::Undecided),
        choice => choice.unwrap_or(false),
    };
    let random = || random().map_err(NewDataDirError::Random);
    let (mut identity, mut state) =
        survivor.into_new_ensemble(server, random()?, random()?, epochs::wall_ms());
    if supersedes {
        identity.cluster = lineage::superseding(found.superblock.cluster, identity.cluster);
    }
    let disk = FileDisk::open(new, new)?;
    new_data_dir::create(&disk, &identity, &mut state)?;
    if server > 0 || members.is_some() {
        // A zoo.cfg does not contain the server id, so write `myid` as ZooKeeper expects.
        std::fs::write(new.join("myid"), format!("{server}\n"))
            .map_err(|error| SurvivorError::System(format!("{}: {error}", new.display())))?;
    }
    // An observer takes over from a lost site, so the two sites exchange their roles.
    let is_standby = members
        .as_ref()
        .and_then(|members| members.get(server))
        .is_some_and(|own| own.observer);
    let others = members
        .iter()
        .flat_map(Members::servers)
        .filter(|member| member.id != server);
    let others: Vec<Member> = others
        .map(|member| Member {
            observer: member.observer != is_standby,
            ..member.clone()
        })
        .collect();
    let install = install_commands(
        data_dir,
        log_dir,
        disk.dirs().0,
        &name_for_old_files([data_dir, log_dir], found.tail.zxid),
    );
    let acknowledged = found.missing().max(found.lost_writes(old));
    let mut report = summary(server, found, acknowledged, new);
    report += &after_note(after);
    if !others.is_empty() {
        report += if supersedes {
            "A server with the old data will stop when it meets the new ensemble.\n"
        } else {
            "A majority with the old data can keep serving beside the new ensemble.\n"
        };
    }
    Ok(report + &next_steps(&install, &others, is_standby))
}

fn after_note(after: Zxid) -> String {
    if after == Zxid::ZERO {
        "If an earlier recovery or restore has left no files on this server, repeat this command \
         with another directory and --after ZXID, the highest zxid that clients have seen.\n"
            .into()
    } else {
        format!("The new ensemble continues above zxid {after}.\n")
    }
}

/// Returns the id in the superblock, or else the one in `myid`.
fn server_id(found: &RecoveredLog, dir: &Path) -> Result<u16, SurvivorError> {
    let file = dir.join("myid");
    let stored = found
        .superblock
        .bound_id()
        .and_then(|id| u16::try_from(id).ok());
    let from_file = || {
        std::fs::read_to_string(&file)
            .ok()?
            .trim()
            .parse::<u16>()
            .ok()
            .filter(|id| IDS.contains(id))
    };
    stored
        .or_else(from_file)
        .ok_or(SurvivorError::NoServerId(file))
}

/// Reports what `new` contains. `acknowledged` is the highest zxid known to have been acknowledged,
/// if it is beyond the log.
fn summary(server: u16, found: &RecoveredLog, acknowledged: Option<Zxid>, new: &Path) -> String {
    let last = found.tail.zxid;
    let committed = found.committed;
    let new = new.display();
    let unsure = if last > committed {
        format!(" (transactions after {committed} may never have been acknowledged)")
    } else {
        String::new()
    };
    let lost = match acknowledged {
        Some(zxid) => {
            format!("Transactions were acknowledged up to {zxid}: those after {last} are lost.")
        }
        None => {
            "Any writes acknowledged without this server are lost; it has no record of such writes."
                .into()
        }
    };
    format!("{new} contains all data of server {server}, up to zxid {last}{unsure}.\n{lost}\n")
}

/// Returns a name that none of `dirs` has yet. An earlier attempt may have used the same data.
fn name_for_old_files(dirs: [&Path; 2], last: Zxid) -> String {
    std::iter::once(format!("replaced-{last:x}"))
        .chain((2..u32::MAX).map(|attempt| format!("replaced-{last:x}-{attempt}")))
        .find(|name| dirs.iter().all(|dir| !dir.join(name).exists()))
        .expect("a directory has a free name")
}

/// Returns shell commands that move the old data files into subdirectories named `kept`, and the
/// files in `new` into their place. The configuration can then stay as it is, including a separate
/// log directory.
fn install_commands(data_dir: &Path, log_dir: &Path, new: &Path, kept: &str) -> Vec<String> {
    let mut save = Vec::new();
    let mut install = Vec::new();
    let places: &[(&Path, &[&str])] = if data_dir == log_dir {
        &[(data_dir, &["log.", "snapshot.", "superblock"])]
    } else {
        &[
            (log_dir, &["log."]),
            (data_dir, &["snapshot.", "superblock"]),
        ]
    };
    for (dir, prefixes) in places {
        let old_files = patterns(dir, prefixes);
        let kept = quoted(&dir.join(kept));
        if !old_files.is_empty() {
            save.extend([format!("mkdir {kept}"), format!("mv {old_files} {kept}")]);
        }
        install.push(format!("mv {} {}", patterns(new, prefixes), quoted(dir)));
    }
    [save, install].concat()
}

/// Returns a shell pattern for each of the prefixes that matches a file in `dir`.
fn patterns(dir: &Path, prefixes: &[&str]) -> String {
    let names: Vec<_> = std::fs::read_dir(dir)
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.file_name())
        .collect();
    let matching = prefixes.iter().filter(|prefix| {
        names
            .iter()
            .any(|name| name.to_string_lossy().starts_with(**prefix))
    });
    matching
        .map(|prefix| format!("{}/{prefix}*", quoted(dir)))
        .collect::<Vec<_>>()
        .join(" ")
}

fn quoted(path: &Path) -> String {
    shell::quote(path.display())
}

fn next_steps(install: &[String], others: &[Member], is_standby: bool) -> String {
    let configuration = if is_standby {
        "a server list in which the voters and observers are exchanged"
    } else {
        "its usual configuration"
    };
    let install = install.join(" &&\n       ");
    let mut steps = format!(
        "\n1. Move the new files into place. The old ones are kept.\n\n       {install}\n\n\
         2. Start this server with {configuration}."
    );
    if !others.is_empty() {
        let lines: Vec<String> = others
            .iter()
            .map(|member| shell::quote(member.to_string().trim_start_matches("server.")))
            .collect();
        let (configuration, roles) = if is_standby {
            ("the same list", "take their new roles")
        } else {
            ("their usual configuration", "become voters again")
        };
        steps += &format!(
            " It serves clients by itself.\n\
             3. Start the other servers with {configuration} and without their old data. To \
             quarantine that data, create\n   a directory named `damaged` in the data directory \
             first. The servers fetch the data and {roles}.\n\
             4. Only if features.reconfig (reconfigEnabled) is set, add them as the super \
             user:\n\n       falconer members add {}",
            lines.join(" ")
        );
    }
    steps
}

#[cfg(test)]
mod tests {
    use super::*;
    use falconer_wire::batch::LogPosition;

    #[test]
    fn known_losses_are_reported() {
        let found = RecoveredLog::nothing(
            7,
            2,
            LogPosition {
                zxid: Zxid::new(3, 9),
                chain: 1,
            },
        );
        assert!(summary(2, &found, None, Path::new("new")).contains("no record of such writes"));
        let text = summary(2, &found, Some(Zxid::new(3, 12)), Path::new("new"));
        assert!(
            text.contains("up to 0x30000000c: those after 0x300000009 are lost"),
            "{text}"
        );
    }

    #[test]
    fn a_server_that_began_without_an_id_takes_it_from_myid() {
        let dir = tempfile::tempdir().unwrap();
        let id = |stored| {
            server_id(
                &RecoveredLog::nothing(7, stored, LogPosition::default()),
                dir.path(),
            )
            .map_err(|error| error.to_string())
        };
        assert!(
            id(0)
                .unwrap_err()
                .contains("myid and run the command again")
        );
        for bad in ["-1", "65535", "x"] {
            std::fs::write(dir.path().join("myid"), bad).unwrap();
            assert!(id(0).is_err(), "{bad}");
        }
        std::fs::write(dir.path().join("myid"), "3\n").unwrap();
        assert_eq!((id(0), id(2)), (Ok(3), Ok(2)));
    }
}
