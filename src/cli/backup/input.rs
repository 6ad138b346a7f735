//! Opens a backup that a command reads: a file, a pipe or standard input, compressed or not.

use super::{STANDARD_STREAM, damaged, file_error};
use crate::error::CliError;
use crate::storage::format::FileFormat;
use falconer_zookeeper::Compression;
use std::fs::File;
use std::io::{self, BufReader, Cursor, IsTerminal, Read};
use std::path::Path;

pub(super) struct BackupInput {
    /// The format of `contents`, which are decompressed.
    pub format: Option<FileFormat>,
    pub contents: Box<dyn Read>,
    /// Whether `contents` are those of a regular file, which can be read again.
    pub is_plain_file: bool,
}

impl BackupInput {
    pub(super) fn open(path: &Path) -> Result<BackupInput, CliError> {
        let input = if path == STANDARD_STREAM {
            if io::stdin().is_terminal() {
                return Err(CliError::Usage(
                    "- reads the backup from standard input, which is a terminal".into(),
                ));
            }
            BackupInput::recognize(io::stdin(), false)
        } else {
            File::open(path).and_then(|file| {
                let is_file = file.metadata()?.is_file();
                BackupInput::recognize(BufReader::new(file), is_file)
            })
        };
        let input = input.map_err(file_error(path))?;

        // The first bytes of a compressed file do not show whose snapshot it holds.
        match input.format {
            Some(FileFormat::ZooKeeperSnapshot(compression))
                if compression != Compression::None =>
            {
                BackupInput::recognize(compression.open(input.contents), false)
                    .map_err(|error| damaged(path, &error))
            }
            _ => Ok(input),
        }
    }

    fn recognize(mut source: impl Read + 'static, is_plain_file: bool) -> io::Result<BackupInput> {
        let mut start = Vec::new();
        source.by_ref().take(4).read_to_end(&mut start)?;
        if let Some(tool) = unsupported_compressor(&start) {
            return Err(io::Error::other(format!(
                "compressed with {tool}; decompress it first, or pipe it through `{tool} -dc`"
            )));
        }
        Ok(BackupInput {
            format: FileFormat::of(&start),
            contents: Box::new(Cursor::new(start).chain(source)),
            is_plain_file,
        })
    }
}

/// Recognises other common compressors, so that an intact backup is not reported as corrupt.
fn unsupported_compressor(start: &[u8]) -> Option<&'static str> {
    match start {
        [0x28, 0xb5, 0x2f, 0xfd] => Some("zstd"),
        [0xfd, b'7', b'z', b'X'] => Some("xz"),
        [b'B', b'Z', b'h', _] => Some("bzip2"),
        [0x04, 0x22, 0x4d, 0x18] => Some("lz4"),
        _ => None,
    }
}

/// Returns whether `path` names the directory of a continuous backup, and not a single file.
pub(super) fn is_directory(path: &Path) -> bool {
    path != STANDARD_STREAM && path.is_dir()
}
