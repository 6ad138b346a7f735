//! Reads JSON values one after another, from UTF-8 or from the encoding of a byte order mark. Holds
//! little more than the current value in memory.

use crate::error::CliError;
use encoding_rs::{Decoder, DecoderResult, UTF_8};
use falconer_client::config::text_file::{NOT_UTF8, UNMARKED_UTF16};
use serde::de::DeserializeOwned;
use std::fmt::Display;
use std::io::Read;

/// Size limit of a value and the white space before it. The largest node has 65 MiB of data, and
/// JSON escapes a control character with six bytes.
const VALUE_BYTES_MAX: usize = 400 << 20;
const CHUNK_BYTES_MIN: usize = 64 << 10;
const CHUNK_BYTES_MAX: usize = 128 << 20;

/// Some Windows tools end a text file with Ctrl-Z.
const END_OF_FILE: char = '\u{1a}';

pub(super) struct JsonStream<R> {
    input: R,
    /// `None` at the end of the input.
    decoder: Option<Decoder>,
    text: String,
    /// Length of the start of `text` that has been parsed.
    parsed: usize,
    /// Number of lines before `text`.
    earlier_lines: usize,
}

impl<R: Read> JsonStream<R> {
    pub(super) fn new(input: R) -> JsonStream<R> {
        JsonStream {
            input,
            decoder: Some(UTF_8.new_decoder()),
            text: String::new(),
            parsed: 0,
            earlier_lines: 0,
        }
    }

    /// Returns the next value, which must be an object, or `None` at the end.
    pub(super) fn next<T: DeserializeOwned>(&mut self) -> Result<Option<T>, CliError> {
        loop {
            let rest = self.text[self.parsed..].trim_end_matches(END_OF_FILE);
            let mut values = serde_json::Deserializer::from_str(rest).into_iter();
            let has_more = self.decoder.is_some();
            match values.next() {
                Some(Ok(value)) => {
                    self.parsed += values.byte_offset();
                    return Ok(Some(value));
                }
                Some(Err(error)) if !(error.is_eof() && has_more) => {
                    return Err(self.syntax_error(&error));
                }
                None if !has_more => return Ok(None),
                _ => self.read_more()?,
            }
        }
    }

    /// Builds an error about the last value.
    pub(super) fn error(&self, why: impl Display) -> CliError {
        error_in(self.line_at(self.parsed), why)
    }

    fn line_at(&self, offset: usize) -> usize {
        self.earlier_lines + self.text[..offset].matches('\n').count() + 1
    }

    fn syntax_error(&self, error: &serde_json::Error) -> CliError {
        let line = self.line_at(self.parsed) + error.line().saturating_sub(1);
        if self.text[self.parsed..].contains('\0') {
            return error_in(line, UNMARKED_UTF16);
        }
        let message = error.to_string();
        let cause = message
            .rsplit_once(" at line ")
            .map_or(&*message, |(cause, _)| cause);
        error_in(line, cause)
    }

    /// Drops the parsed text, and decodes another chunk.
    fn read_more(&mut self) -> Result<(), CliError> {
        self.earlier_lines = self.line_at(self.parsed) - 1;
        self.text.drain(..std::mem::take(&mut self.parsed));
        if self.text.len() >= VALUE_BYTES_MAX {
            let limit = VALUE_BYTES_MAX >> 20;
            return Err(self.error(format!("no complete node follows within {limit} MiB")));
        }

        // A long value is parsed again after each chunk, so the chunks grow with it.
        let wanted = self.text.len().clamp(CHUNK_BYTES_MIN, CHUNK_BYTES_MAX);
        let wanted = wanted
            .min(VALUE_BYTES_MAX - self.text.len())
            .max(CHUNK_BYTES_MIN);
        let mut chunk = Vec::with_capacity(wanted);
        self.input
            .by_ref()
            .take(wanted as u64)
            .read_to_end(&mut chunk)?;
        let is_last = chunk.len() < wanted;

        let decoder = self.decoder.as_mut().expect("the input has not ended");
        let room = decoder.max_utf8_buffer_length_without_replacement(chunk.len());
        self.text
            .reserve_exact(room.expect("a chunk is far smaller than the address space"));
        let (result, _) =
            decoder.decode_to_string_without_replacement(&chunk, &mut self.text, is_last);
        if result != DecoderResult::InputEmpty {
            return Err(error_in(self.line_at(self.text.len()), NOT_UTF8));
        }
        self.decoder.take_if(|_| is_last);
        Ok(())
    }
}

fn error_in(line: usize, why: impl Display) -> CliError {
    CliError::Failed(format!("line {line}: {why}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    #[test]
    fn a_chunk_may_end_anywhere_in_a_value() {
        let value = json!({ "text": "é\u{1}\u{1f600}", "number": 12345, "flag": true });
        let line = value.to_string();
        for inside in 0..line.len() {
            let input = "\n".repeat(CHUNK_BYTES_MIN - inside) + &line + "\n?";
            let mut stream = JsonStream::new(input.as_bytes());
            assert_eq!(stream.next().unwrap().as_ref(), Some(&value));
            let error = stream.next::<Value>().unwrap_err().to_string();
            let line = CHUNK_BYTES_MIN - inside + 2;
            assert_eq!(error, format!("line {line}: expected value"));
        }
    }
}
