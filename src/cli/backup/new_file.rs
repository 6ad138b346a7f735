//! Writes a full backup of a tree that was read from another kind of server.

use super::base::BaseSnapshot;
use super::file_error;
use super::replaced;
use super::take::{check_vacant, create_beside, publish};
use super::target::BackupTarget;
use crate::error::CliError;
use crate::storage::private_files::Unfinished;
use falconer_log::snapshot::SnapshotFileEncoder;
use falconer_wire::batch::LogPosition;
use falconer_zookeeper::ZkTreeRecords;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

/// Created before the tree is read, so that an unusable path is reported at once.
pub(crate) struct NewBackupFile {
    path: PathBuf,
    overwrite: bool,
    unfinished: Unfinished,
    file: File,
}

impl NewBackupFile {
    pub(crate) fn create(name: &Path, overwrite: bool) -> Result<NewBackupFile, CliError> {
        let BackupTarget::File(path) = BackupTarget::of(name)? else {
            return Err(CliError::Usage(format!(
                "{}: --to-backup needs a file, and cannot write to a stream",
                name.display()
            )));
        };
        check_vacant(&path, overwrite)?;
        let (unfinished, file) = create_beside(&path)?;
        Ok(NewBackupFile {
            path,
            overwrite,
            unfinished,
            file,
        })
    }

    /// Gives the file its name once it has been fsynced and verified.
    pub(crate) fn write(
        mut self,
        records: &ZkTreeRecords<'_>,
        child_sets: &BTreeMap<Box<str>, u32>,
    ) -> Result<(), CliError> {
        self.encode(records, child_sets)
            .map_err(file_error(&self.path))?;
        BaseSnapshot::open(self.unfinished.path())?.verify(|_| ())?;
        if self.overwrite {
            replaced::keep_unless_continued(&self.path, records.tree)?;
        }
        publish(self.unfinished, &self.path, self.overwrite)
    }

    fn encode(
        &mut self,
        records: &ZkTreeRecords<'_>,
        child_sets: &BTreeMap<Box<str>, u32>,
    ) -> io::Result<()> {
        let mut bytes = Vec::new();
        let mut encoder = SnapshotFileEncoder::new(
            0,
            LogPosition {
                zxid: records.zxid,
                chain: 0,
            },
            &mut bytes,
        );
        records.write_with(child_sets, |chunk| {
            encoder.chunk(chunk, &mut bytes);
            self.file.write_all(&bytes).map(|()| bytes.clear())
        })?;
        encoder.finish(&mut bytes);
        self.file.write_all(&bytes)?;
        self.file.sync_all()
    }
}
