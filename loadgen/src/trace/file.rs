//! Writes the file of a trace. The starting tree comes first but is known last, so the requests go
//! to a temporary file. Each save replaces the trace atomically, so a failure leaves the last one.

use super::{StartNode, TraceHeader, TraceRequest};
use flate2::Compression;
use flate2::write::GzEncoder;
use serde::Serialize;
use std::fs::File;
use std::io::{self, BufWriter, Seek, Write};
use std::path::{Path, PathBuf};
use tempfile::NamedTempFile;

type GzipMember = BufWriter<GzEncoder<File>>;

pub(super) struct TraceOutput {
    path: PathBuf,
    directory: PathBuf,
    /// The temporary file: a gzip member for each save.
    requests: File,
    open_member: Option<GzipMember>,
}

fn begin_member(file: &File) -> io::Result<GzipMember> {
    let encoder = GzEncoder::new(file.try_clone()?, Compression::default());
    Ok(BufWriter::with_capacity(64 << 10, encoder))
}

fn end_member(member: GzipMember) -> io::Result<()> {
    member.into_inner()?.finish().map(drop)
}

fn write_line(out: &mut impl Write, record: &impl Serialize) -> io::Result<()> {
    serde_json::to_writer(&mut *out, record)?;
    out.write_all(b"\n")
}

fn unwritable(path: &Path, error: io::Error) -> String {
    format!("cannot write {}: {error}", path.display())
}

impl TraceOutput {
    pub(super) fn create(path: &Path) -> Result<TraceOutput, String> {
        if path.symlink_metadata().is_ok() {
            return Err(format!(
                "{} exists; delete it or choose another name",
                path.display()
            ));
        }
        let directory = path
            .parent()
            .filter(|parent| !parent.as_os_str().is_empty())
            .unwrap_or(Path::new("."));
        Ok(TraceOutput {
            path: path.into(),
            directory: directory.into(),
            requests: tempfile::tempfile_in(directory).map_err(|error| unwritable(path, error))?,
            open_member: None,
        })
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    pub(super) fn append(&mut self, request: &TraceRequest) -> Result<(), String> {
        self.try_append(request)
            .map_err(|error| unwritable(&self.path, error))
    }

    fn try_append(&mut self, request: &TraceRequest) -> io::Result<()> {
        let member = match &mut self.open_member {
            Some(member) => member,
            None => self.open_member.insert(begin_member(&self.requests)?),
        };
        write_line(member, request)
    }

    /// Writes a trace with all requests so far.
    pub(super) fn save(
        &mut self,
        header: &TraceHeader,
        nodes: impl Iterator<Item = StartNode>,
    ) -> Result<(), String> {
        self.try_save(header, nodes)
            .map_err(|error| unwritable(&self.path, error))
    }

    fn try_save(
        &mut self,
        header: &TraceHeader,
        nodes: impl Iterator<Item = StartNode>,
    ) -> io::Result<()> {
        if let Some(member) = self.open_member.take() {
            end_member(member)?;
        }
        let mut file = NamedTempFile::new_in(&self.directory)?;
        let mut head = begin_member(file.as_file())?;
        write_line(&mut head, header)?;
        for node in nodes {
            write_line(&mut head, &node)?;
        }
        end_member(head)?;
        // The copy leaves the position at the end, where the next member begins.
        self.requests.rewind()?;
        io::copy(&mut self.requests, file.as_file_mut())?;
        // A sync of every checkpoint would delay the log of a server on the same disk.
        if !header.unfinished {
            file.as_file().sync_all()?;
        }
        file.persist(&self.path)?;
        Ok(())
    }
}
