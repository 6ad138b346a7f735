//! `import`: makes a trace from the records that a site already has.

mod clickhouse;
mod txn_log;

use crate::args::ImportArgs;
use crate::output::print_line;
use crate::trace::{TraceFile, TraceWriter};
use flate2::bufread::MultiGzDecoder;
use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

/// The memory in which the rows of different sessions are sorted.
const SORTING_BYTES: usize = 64 << 20;

enum Source {
    TransactionLog,
    ClickHouse,
}

/// Returns the first zxid of a transaction log, which is in its name.
fn first_zxid(path: &Path) -> Option<u64> {
    let name = path.file_name()?.to_str()?.strip_prefix("log.")?;
    u64::from_str_radix(name.trim_end_matches(".gz"), 16).ok()
}

/// Opens a file, which may be compressed with gzip, and recognises its format.
fn open(path: &Path) -> io::Result<(Source, Box<dyn BufRead>)> {
    let mut input: Box<dyn BufRead> = Box::new(BufReader::new(File::open(path)?));
    if input.fill_buf()?.starts_with(&TraceFile::GZIP_MAGIC) {
        input = Box::new(BufReader::new(MultiGzDecoder::new(input)));
    }
    let start = input.fill_buf()?;
    let is_json = start.trim_ascii_start().starts_with(b"{");
    let is_trace = start.starts_with(br#"{"format":"#);
    if start.starts_with(txn_log::MAGIC) {
        Ok((Source::TransactionLog, input))
    } else if is_json && !is_trace {
        Ok((Source::ClickHouse, input))
    } else {
        Err(io::Error::other(
            "expected a transaction log of ZooKeeper, or ClickHouse's system.zookeeper_log in the format JSONEachRow",
        ))
    }
}

pub(crate) fn import(options: &ImportArgs, interrupted: &AtomicBool) -> Result<(), String> {
    let mut writer = TraceWriter::create(
        &options.trace.output,
        options.trace.anonymise,
        SORTING_BYTES,
    )?;
    let mut files: Vec<&PathBuf> = options.files.iter().collect();
    // A shell sorts `log.10` before `log.9`.
    files.sort_by_key(|path| first_zxid(path));
    let mut last_zxid = 0;
    for path in files {
        let failed = |error: String| format!("cannot import {}: {error}", path.display());
        let (source, input) = open(path).map_err(|error| failed(error.to_string()))?;
        let add = |exchange| {
            if interrupted.load(Ordering::Relaxed) {
                Err("interrupted".into())
            } else {
                writer.add(exchange)
            }
        };
        match source {
            Source::TransactionLog => {
                txn_log::read(input, &mut last_zxid, add).map_err(failed)?;
                writer.header.has_waits = false;
            }
            Source::ClickHouse => {
                let unanswered = clickhouse::read(input, add).map_err(failed)?;
                writer.header.left_out += unanswered;
            }
        }
    }
    print_line(writer.finish()?);
    Ok(())
}
