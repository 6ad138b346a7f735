//! `import`: makes a trace from the records that a site already has.

mod clickhouse;
mod txn_log;

use crate::args::ImportArgs;
use crate::output::print_line;
use crate::trace::TraceWriter;
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

/// Returns the first zxid of a transaction log, which is in its name.
fn first_zxid(path: &Path) -> Option<u64> {
    u64::from_str_radix(path.file_name()?.to_str()?.strip_prefix("log.")?, 16).ok()
}

pub(crate) fn import(options: &ImportArgs, interrupted: &AtomicBool) -> Result<(), String> {
    let mut writer = TraceWriter::create(&options.trace.output, options.trace.anonymise)?;
    let mut files: Vec<&PathBuf> = options.files.iter().collect();
    // A shell sorts `log.10` before `log.9`.
    files.sort_by_key(|path| first_zxid(path));
    let (mut last_zxid, mut left_out) = (0, 0);
    for path in files {
        let mut add = |exchange| {
            if interrupted.load(Ordering::Relaxed) {
                Err("interrupted".into())
            } else {
                writer.add(exchange)
            }
        };
        let mut read = || {
            let mut input = BufReader::new(File::open(path).map_err(|error| error.to_string())?);
            match input.fill_buf().map_err(|error| error.to_string())? {
                start if start.starts_with(txn_log::MAGIC) => txn_log::read(input, &mut last_zxid, &mut add),
                [b'{', ..] => clickhouse::read(input, &mut add).map(|unanswered| left_out += unanswered),
                _ => Err("expected a transaction log of ZooKeeper, or ClickHouse's system.zookeeper_log in the format JSONEachRow".into()),
            }
        };
        read().map_err(|error| format!("cannot import {}: {error}", path.display()))?;
    }
    writer.header.left_out += left_out;
    print_line(writer.finish()?);
    Ok(())
}
