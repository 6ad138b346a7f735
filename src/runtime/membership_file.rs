//! Keeps the membership on disk outside the data directory, so that it survives the loss of that
//! directory.
//!
//! With reconfiguration enabled, the file that `dynamicConfigFile` names is rewritten after every
//! change. A configuration without one is left alone: while the ensemble has voters that it does
//! not list, `<configuration file>.members` holds the membership, and a server with an empty data
//! directory starts from that. If the server cannot write to either place, it keeps such a file in
//! the directory of `records`.

use crate::os::FileReplacement;
use crate::records;
use falconer_config::{EnsembleConfig, MembershipPath, Settings};
use falconer_wire::members::Members;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::{fs, thread};

const HEADER: &str = "# Written by Falconer after a reconfiguration. A server with an empty data \
    directory starts from this list.\n";

/// The saved membership cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("cannot use the saved membership in {}: {cause}; list the current servers in the \
         configuration and delete this file", path.display())]
pub struct MembershipFileError {
    path: PathBuf,
    cause: String,
}

/// The membership file of one server, and the ensemble as its configuration has it.
pub(crate) struct MembershipFile {
    location: MembershipPath,
    /// Takes precedence over `location` if it exists.
    second_place: Option<PathBuf>,
    configured: EnsembleConfig,
}

impl MembershipFile {
    /// Returns `None` if the membership cannot change.
    pub(crate) fn of(config: &Settings) -> Option<MembershipFile> {
        let configured = config.ensemble.clone()?;
        let location = configured.membership_path()?.clone();
        let subject = match &location {
            MembershipPath::Dynamic(path) => path.clone(),
            MembershipPath::Sidecar(path) => path.with_extension(""),
        };
        Some(MembershipFile {
            location,
            second_place: records::second_place(&subject, "members"),
            configured,
        })
    }

    /// Returns the ensemble that an empty server starts from, if its configuration is known to be
    /// stale.
    pub(crate) fn load(&self) -> Result<Option<EnsembleConfig>, MembershipFileError> {
        let path = match (&self.second_place, &self.location) {
            (Some(path), _) if path.exists() => path,
            (_, MembershipPath::Sidecar(path)) => path,
            (_, MembershipPath::Dynamic(_)) => return Ok(None),
        };
        let error = |cause: String| MembershipFileError {
            path: path.clone(),
            cause,
        };
        let text = match fs::read_to_string(path) {
            Err(cause) if cause.kind() == io::ErrorKind::NotFound => return Ok(None),
            read => read.map_err(|cause| error(cause.to_string()))?,
        };
        let lines: Vec<&str> = text.lines().filter(|line| !line.starts_with('#')).collect();
        let members =
            Members::parse(&lines.join("\n")).map_err(|cause| error(cause.to_string()))?;
        if !self.has_unlisted_voters(&members) {
            return Ok(None);
        }
        tracing::warn!(
            path = %path.display(),
            members = members.in_one_line(),
            "the data directory is empty and the configuration lacks servers of the ensemble: \
             joining the saved membership. To start a new ensemble instead, delete this file or \
             pass --new"
        );
        self.configured
            .with_members(&members)
            .map(Some)
            .map_err(error)
    }

    /// Starts the thread that saves each membership sent to it. It ends when the sender is dropped.
    pub(crate) fn start(self) -> io::Result<mpsc::Sender<Members>> {
        let (sender, updates) = mpsc::channel();
        thread::Builder::new().name("membership".into()).spawn(move || {
            for members in updates {
                if let Err(error) = self.save(&members) {
                    let (MembershipPath::Dynamic(path) | MembershipPath::Sidecar(path)) = &self.location;
                    tracing::warn!(
                        path = %path.display(),
                        %error,
                        "cannot save the membership: update the server list in the configuration"
                    );
                }
            }
        })?;
        Ok(sender)
    }

    fn save(&self, members: &Members) -> io::Result<()> {
        let usual = match &self.location {
            MembershipPath::Dynamic(path) => fs::canonicalize(path)?,
            MembershipPath::Sidecar(path) => std::path::absolute(path)?,
        };
        let is_sidecar = matches!(self.location, MembershipPath::Sidecar(_));
        let is_needed = self.has_unlisted_voters(members);

        match &self.second_place {
            Some(second) if !records::is_writable(&usual) => {
                // A file in the usual place cannot be removed, so the second one must override it.
                if is_needed || (is_sidecar && usual.exists()) {
                    self.write(second, HEADER, members)
                } else {
                    remove_if_exists(second)
                }
            }
            second => {
                match (is_sidecar, is_needed) {
                    (false, _) => self.write(&usual, "", members)?,
                    (true, true) => self.write(&usual, HEADER, members)?,
                    (true, false) => remove_if_exists(&usual)?,
                }
                second.as_deref().map_or(Ok(()), remove_if_exists)
            }
        }
    }

    fn write(&self, path: &Path, header: &str, members: &Members) -> io::Result<()> {
        let local = self
            .configured
            .with_members(members)
            .map_err(io::Error::other)?
            .members()
            .to_string();
        // ZooKeeper rejects a dynamic file that has a version.
        let lines = local.lines().filter(|line| !line.starts_with("version="));
        replace(
            path,
            &lines.fold(header.to_owned(), |text, line| text + line + "\n"),
        )
    }

    fn has_unlisted_voters(&self, members: &Members) -> bool {
        let is_listed = |id| {
            self.configured
                .servers
                .iter()
                .any(|server| server.id == id && !server.observer)
        };
        members
            .servers()
            .iter()
            .any(|server| !server.observer && !is_listed(server.id))
    }
}

fn remove_if_exists(path: &Path) -> io::Result<()> {
    if path.exists() {
        fs::remove_file(path)?;
    }
    Ok(())
}

/// Replaces the contents of the file at the absolute `path` atomically and durably, keeping its
/// permissions.
fn replace(path: &Path, text: &str) -> io::Result<()> {
    if fs::read_to_string(path).is_ok_and(|current| current == text) {
        return Ok(());
    }
    let permissions = match fs::metadata(path) {
        Ok(current) => current.permissions(),
        Err(_) => fs::Permissions::from_mode(0o644),
    };
    let replacement = FileReplacement::new(path)?;
    replacement.file().set_permissions(permissions)?;
    replacement.commit(text)
}
