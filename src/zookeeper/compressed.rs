//! Decompression of ZooKeeper snapshots (`snapshot.compression.method`): gzip, and the stream
//! format of the Java snappy library that ZooKeeper uses. The latter differs from the snappy
//! project's framing format:
//!
//! ```text
//! header   16   82 'S' 'N' 'A' 'P' 'P' 'Y' 00   version i32   oldest version that can read it i32
//! block         length i32   raw snappy
//! ```

use flate2::bufread::GzDecoder;
use std::io::{BufRead, BufReader, Error, ErrorKind, Read, Result};

const MAGIC: [u8; 8] = [0x82, b'S', b'N', b'A', b'P', b'P', b'Y', 0];
const GZIP_FIRST_BYTE: u8 = 0x1f;
/// Maximum accepted block size. The Java library writes 32 KiB blocks.
const BLOCK_BYTES_MAX: usize = 1 << 20;

/// The compression of a snapshot, as given by its file name.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Compression {
    None,
    Gzip,
    Snappy,
}

impl Compression {
    /// Returns the compression of a snapshot that starts with these four bytes, or `None` if they
    /// cannot be the start of a snapshot.
    pub fn of_snapshot(start: &[u8]) -> Option<Compression> {
        match start {
            [b'Z', b'K', b'S', b'N', ..] => Some(Compression::None),
            [GZIP_FIRST_BYTE, 0x8b, 8, ..] => Some(Compression::Gzip),
            _ => start
                .starts_with(&MAGIC[..4])
                .then_some(Compression::Snappy),
        }
    }

    /// Returns a reader of the decompressed contents of `source`.
    pub fn open<'r>(self, source: impl Read + 'r) -> Box<dyn Read + 'r> {
        match self {
            Compression::None => Box::new(source),
            Compression::Gzip => Box::new(GzipReader(Some(GzDecoder::new(BufReader::new(source))))),
            Compression::Snappy => Box::new(SnappyReader {
                source,
                begun: false,
                block: Vec::new(),
                at: 0,
            }),
        }
    }
}

/// Reads all members of a gzip file, as `gzip` and Java do. Unlike `MultiGzDecoder`, it ignores
/// padding after the last one.
struct GzipReader<R>(Option<GzDecoder<R>>);

impl<R: BufRead> Read for GzipReader<R> {
    fn read(&mut self, out: &mut [u8]) -> Result<usize> {
        while let Some(member) = &mut self.0 {
            let len = member.read(out)?;
            if len > 0 || out.is_empty() {
                return Ok(len);
            }
            let has_next = member.get_mut().fill_buf()?.first() == Some(&GZIP_FIRST_BYTE);
            let finished = self.0.take().filter(|_| has_next);
            self.0 = finished.map(|member| GzDecoder::new(member.into_inner()));
        }
        Ok(0)
    }
}

struct SnappyReader<R> {
    source: R,
    begun: bool,
    block: Vec<u8>,
    at: usize,
}

fn bad(what: &'static str) -> Error {
    Error::new(ErrorKind::InvalidData, what)
}

impl<R: Read> SnappyReader<R> {
    /// Decompresses the next block. Leaves `block` empty at the end of the stream.
    fn next_block(&mut self) -> Result<()> {
        if !self.begun {
            let mut header = [0; 16];
            self.source.read_exact(&mut header)?;
            if header[..8] != MAGIC {
                return Err(bad("missing snappy header"));
            }
            self.begun = true;
        }
        self.at = 0;
        self.block = Vec::new();
        let mut len = [0; 4];
        if self.source.read(&mut len[..1])? == 0 {
            return Ok(());
        }
        self.source.read_exact(&mut len[1..])?;
        let len = u32::from_be_bytes(len) as usize;
        if len > BLOCK_BYTES_MAX {
            return Err(bad("snappy block is too large"));
        }
        let mut packed = vec![0; len];
        self.source.read_exact(&mut packed)?;
        if snap::raw::decompress_len(&packed).map_or(true, |len| len > BLOCK_BYTES_MAX) {
            return Err(bad("malformed snappy block"));
        }
        self.block = snap::raw::Decoder::new()
            .decompress_vec(&packed)
            .map_err(|_| bad("malformed snappy block"))?;
        Ok(())
    }
}

impl<R: Read> Read for SnappyReader<R> {
    fn read(&mut self, out: &mut [u8]) -> Result<usize> {
        if self.at == self.block.len() {
            self.next_block()?;
        }
        let len = (&self.block[self.at..]).read(out)?;
        self.at += len;
        Ok(len)
    }
}
