//! Writes a single backup to a stream, and verifies it on the way.
//!
//! A stream cannot be taken back, so its last bytes are written only once the whole backup is
//! verified. If the writer fails, the reader therefore finds the backup incomplete.

use super::base::VerifiedBase;
use super::file_error;
use crate::error::CliError;
use crate::terminal::progress::ByteProgress;
use falconer_log::snapshot::stream;
use falconer_runtime::hash_seed;
use falconer_tree::snapshot::SnapshotLoader;
use std::fs::File;
use std::io::{self, BufReader, Read, Write};
use std::path::Path;

const BUFFER_BYTES: usize = 256 << 10;

/// Passes on what is read from `source`, one read later.
struct Relay<'a, R> {
    source: R,
    to: &'a mut File,
    withheld: Vec<u8>,
    bytes: u64,
    progress: ByteProgress,
    /// The parser reports every failure as a truncation, so the cause is kept here.
    read_error: Option<io::Error>,
    write_error: Option<io::Error>,
}

impl<R: Read> Read for Relay<'_, R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let keep = |slot: &mut Option<io::Error>, error| {
            *slot = Some(error);
            io::Error::other("the relay has failed")
        };
        let read = self.source.read(into);
        let len = read.map_err(|error| keep(&mut self.read_error, error))?;
        if len > 0 {
            let written = self.to.write_all(&self.withheld);
            written.map_err(|error| keep(&mut self.write_error, error))?;
            into[..len].clone_into(&mut self.withheld);
            self.bytes += len as u64;
            self.progress.add(len as u64);
        }
        Ok(len)
    }
}

/// Copies the snapshot `source` to the stream `to`, which errors call `name`.
pub(super) fn copy(
    source: impl Read,
    to: &mut File,
    name: &Path,
) -> Result<VerifiedBase, CliError> {
    let mut relay = Relay {
        source,
        to,
        withheld: Vec::new(),
        bytes: 0,
        progress: ByteProgress::new("saved", true),
        read_error: None,
        write_error: None,
    };
    let mut loader = SnapshotLoader::with_seed(true, hash_seed());
    let reader = BufReader::with_capacity(BUFFER_BYTES, &mut relay);
    let read = stream::read(reader, |chunk| loader.push(chunk));

    let incomplete = |why: &dyn std::fmt::Display| {
        format!("the backup to {} is incomplete: {why}", name.display())
    };
    // A closed pipe is a failure here, unlike for a command that prints text.
    if let Some(error) = relay.write_error {
        return Err(CliError::Failed(incomplete(&error)));
    }
    if let Some(error) = relay.read_error {
        return Err(CliError::NoServer(incomplete(&error)));
    }
    read.map_err(|error| CliError::Damaged(incomplete(&error)))?;
    let state = loader
        .finish()
        .map_err(|error| CliError::Damaged(incomplete(&error)))?;

    let written = relay.to.write_all(&relay.withheld);
    written.map_err(|error| CliError::Failed(incomplete(&error)))?;
    // Standard output may be redirected to a file.
    if relay.to.metadata().is_ok_and(|found| found.is_file()) {
        relay.to.sync_all().map_err(file_error(name))?;
    }
    Ok(VerifiedBase::of(&state, relay.bytes))
}
