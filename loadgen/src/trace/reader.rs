//! Reads a trace as a stream. Opening checks the whole file, so that a damaged one fails before any
//! load is applied.

use super::{FORMAT, FORMAT_VERSION, Form, StartNode, TraceHeader, TraceRequest, is_valid_node};
use falconer_wire::limits::BULK_NODES_MAX;
use flate2::read::MultiGzDecoder;
use serde::de::DeserializeOwned;
use std::fs::File;
use std::io::{BufRead, BufReader, ErrorKind, Read};
use std::path::{Path, PathBuf};

const LINE_BYTES_MAX: u64 = 64 << 20;
const LANES_MAX: u32 = 1_000_000;

/// A trace that has been checked.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct TraceFile {
    pub path: PathBuf,
    pub header: TraceHeader,
    pub data_bytes_max: u32,
}

impl TraceFile {
    pub(crate) const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];

    /// Returns whether the file may be a trace, as opposed to a workload in TOML.
    pub(crate) fn is_compressed(path: &Path) -> bool {
        let mut magic = [0; 2];
        path.is_file()
            && File::open(path)
                .and_then(|mut file| file.read_exact(&mut magic))
                .is_ok()
            && magic == TraceFile::GZIP_MAGIC
    }

    pub(crate) fn open(path: &Path) -> Result<TraceFile, String> {
        let mut reader = TraceReader::open(path)?;
        let header = reader.header.clone();
        let mut data_bytes_max = 0;
        while let Some((path, size)) = reader.next_node()? {
            if !is_valid_node(&path, size) {
                return Err(reader.damaged("invalid path or size"));
            }
            data_bytes_max = data_bytes_max.max(size);
        }
        let mut lengths = vec![0; header.lanes as usize];
        while let Some(TraceRequest {
            lane,
            form,
            after,
            ops,
            ..
        }) = reader.next_request()?
        {
            // A request that waited for a later one would never be sent.
            if lane >= header.lanes
                || !after.iter().all(|(other, count)| {
                    lengths
                        .get(*other as usize)
                        .is_some_and(|known| count <= known)
                })
            {
                return Err(reader.damaged("unknown lane or request"));
            }
            let counts = match form {
                Form::Single => 1..=1,
                Form::Multi | Form::MultiRead => 1..=BULK_NODES_MAX,
                Form::Close => 0..=usize::MAX,
            };
            if !counts.contains(&ops.len()) || !ops.iter().all(|op| op.is_well_formed(form)) {
                return Err(reader.damaged("invalid operation"));
            }
            lengths[lane as usize] += 1;
            data_bytes_max = ops.iter().map(|op| op.size).fold(data_bytes_max, u32::max);
        }
        // This also verifies the checksum.
        if reader.read_line()? {
            return Err(reader.damaged("more requests than the header counts"));
        }
        Ok(TraceFile {
            path: path.into(),
            header,
            data_bytes_max,
        })
    }
}

pub(crate) struct TraceReader {
    path: PathBuf,
    input: BufReader<MultiGzDecoder<File>>,
    header: TraceHeader,
    line: String,
    lines_read: u64,
}

impl TraceReader {
    pub(crate) fn open(path: &Path) -> Result<TraceReader, String> {
        let name = path.display();
        let file = File::open(path).map_err(|error| format!("cannot read {name}: {error}"))?;
        let foreign = || {
            format!(
                "{name} is not a trace; make one with `falconer-loadgen record` or `falconer-loadgen import`"
            )
        };
        if !TraceFile::is_compressed(path) {
            return Err(foreign());
        }
        let input = BufReader::with_capacity(32 << 10, MultiGzDecoder::new(file));
        let mut reader = TraceReader {
            path: path.into(),
            input,
            header: TraceHeader::default(),
            line: String::new(),
            lines_read: 0,
        };
        reader.read_line()?;
        reader.header = serde_json::from_str(&reader.line)
            .ok()
            .filter(|header: &TraceHeader| header.format == FORMAT)
            .ok_or_else(foreign)?;
        match reader.header {
            TraceHeader {
                version: 1..=FORMAT_VERSION,
                lanes: 1..=LANES_MAX,
                nodes: 1..,
                requests: 1..,
                ..
            } => Ok(reader),
            TraceHeader {
                version: 1..=FORMAT_VERSION,
                ..
            } => Err(reader.damaged("invalid counts")),
            TraceHeader { version, .. } => Err(format!(
                "{name} has format version {version}, and this release reads up to {FORMAT_VERSION}"
            )),
        }
    }

    /// Returns the next node of the starting tree.
    pub(crate) fn next_node(&mut self) -> Result<Option<StartNode>, String> {
        (self.lines_read <= self.header.nodes)
            .then(|| self.record())
            .transpose()
    }

    /// Returns the next request, after skipping the rest of the starting tree.
    pub(crate) fn next_request(&mut self) -> Result<Option<TraceRequest>, String> {
        while self.next_node()?.is_some() {}
        (self.lines_read - self.header.nodes <= self.header.requests)
            .then(|| self.record())
            .transpose()
    }

    fn record<T: DeserializeOwned>(&mut self) -> Result<T, String> {
        if !self.read_line()? {
            return Err(self.truncated());
        }
        serde_json::from_str(&self.line).map_err(|error| self.damaged(error))
    }

    /// Returns false at the end of the file.
    fn read_line(&mut self) -> Result<bool, String> {
        self.line.clear();
        self.lines_read += 1;
        match self
            .input
            .by_ref()
            .take(LINE_BYTES_MAX)
            .read_line(&mut self.line)
        {
            Ok(bytes) => Ok(bytes > 0),
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => Err(self.truncated()),
            Err(error) => Err(self.damaged(error)),
        }
    }

    fn truncated(&self) -> String {
        format!(
            "{} is truncated: it ends at line {}",
            self.path.display(),
            self.lines_read
        )
    }

    fn damaged(&self, why: impl std::fmt::Display) -> String {
        format!(
            "{} is damaged or not a trace: line {}: {why}",
            self.path.display(),
            self.lines_read
        )
    }
}
