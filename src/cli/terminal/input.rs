//! Node data given as an argument or on standard input.

use crate::error::CliError;
use clap::Args;
use std::io::Read;

/// Size limit of the input for one node. The largest node, of 65 MiB, fits even in base64.
pub(crate) const NODE_INPUT_BYTES_MAX: u64 = 96 << 20;

#[derive(Args, Debug)]
pub(crate) struct DataInput {
    /// Data to store in the node.
    data: Option<String>,
    /// Read the data from standard input.
    #[arg(long, conflicts_with = "data")]
    stdin: bool,
    /// Decode the data from base64.
    #[arg(short)]
    base64: bool,
}

impl DataInput {
    /// Returns the data, or `None` if none was given.
    pub(crate) fn bytes(&self) -> Result<Option<Vec<u8>>, CliError> {
        use base64::Engine;
        let given = match (&self.data, self.stdin) {
            (Some(text), _) => Some(text.as_bytes().to_vec()),
            (None, false) => None,
            (None, true) => Some(read_stdin()?),
        };
        match given {
            Some(text) if self.base64 => {
                let text: Vec<u8> = text
                    .into_iter()
                    .filter(|byte| !byte.is_ascii_whitespace())
                    .collect();
                let decoded = base64::engine::general_purpose::STANDARD.decode(text);
                decoded.map(Some).map_err(|error| {
                    CliError::Usage(format!("the data is not valid base64: {error}"))
                })
            }
            given => Ok(given),
        }
    }
}

fn read_stdin() -> Result<Vec<u8>, CliError> {
    let mut bytes = Vec::new();
    let stdin = std::io::stdin().lock();
    stdin
        .take(NODE_INPUT_BYTES_MAX + 1)
        .read_to_end(&mut bytes)?;
    if bytes.len() as u64 > NODE_INPUT_BYTES_MAX {
        return Err(CliError::Failed(format!(
            "the data is too large: standard input exceeds {} MiB, which no node can hold",
            NODE_INPUT_BYTES_MAX >> 20
        )));
    }
    Ok(bytes)
}
