//! Reads files and lines up to a limit, so that an endless input is refused before memory ends.

use std::fs::File;
use std::io::{self, BufRead, Read};
use std::path::Path;

pub(crate) const WORKLOAD_BYTES_MAX: u64 = 16 << 20;
pub(crate) const REPORT_BYTES_MAX: u64 = 256 << 20;
/// For a row or an entry of an imported log, and a message between generators.
pub(crate) const RECORD_BYTES_MAX: u64 = 256 << 20;

fn too_long(what: &str, bytes_max: u64) -> io::Error {
    io::Error::other(format!(
        "{what} is longer than the limit of {} MiB",
        bytes_max >> 20
    ))
}

pub(crate) fn read_text(path: &Path, bytes_max: u64) -> io::Result<String> {
    let mut bytes = Vec::new();
    File::open(path)?
        .take(bytes_max + 1)
        .read_to_end(&mut bytes)?;
    if bytes.len() as u64 > bytes_max {
        return Err(too_long("the file", bytes_max));
    }
    String::from_utf8(bytes).map_err(io::Error::other)
}

/// Yields the lines with their newlines. The caller must stop at the first error.
pub(crate) fn lines(mut input: impl BufRead) -> impl Iterator<Item = io::Result<Vec<u8>>> {
    std::iter::from_fn(move || {
        let mut line = Vec::new();
        let mut limited = input.by_ref().take(RECORD_BYTES_MAX + 1);
        match limited.read_until(b'\n', &mut line) {
            Ok(0) => None,
            Ok(bytes) if bytes as u64 > RECORD_BYTES_MAX => {
                Some(Err(too_long("a line", RECORD_BYTES_MAX)))
            }
            read => Some(read.map(|_| line)),
        }
    })
}
