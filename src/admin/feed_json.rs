//! Writes the changes of the feed as JSON, with sorted fields and escaped control characters.
//!
//! Each consumer over HTTP pays for this with every change. A serializer and `fmt` would take three
//! times as long, mostly to escape the field names and the base64.

use base64::Engine;
use falconer_host::escape::Escaped;
use falconer_wire::feed::{FeedChange, FeedChangeKind, FeedGroup, FeedPosition};
use falconer_wire::record::Stat;
use serde_json::json;

/// Uses vector instructions if the processor has them.
#[cfg(any(target_arch = "x86_64", target_arch = "aarch64"))]
static BASE64: std::sync::LazyLock<base64::engine::Simd> = std::sync::LazyLock::new(|| {
    base64::engine::Simd::standard(base64::engine::general_purpose::PAD)
});
#[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
use base64::prelude::BASE64_STANDARD as BASE64;

/// A buffer of UTF-8 text.
#[derive(Default)]
pub(crate) struct FeedText(Vec<u8>);

impl FeedText {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn take(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.0)
    }

    pub(crate) fn reserve(&mut self, bytes: usize) {
        self.0.reserve(bytes);
    }

    #[inline(always)]
    pub(crate) fn push(&mut self, text: &str) {
        self.0.extend_from_slice(text.as_bytes());
    }

    /// Adds JSON that a serializer has written.
    pub(crate) fn push_json(&mut self, json: &str) {
        self.push(&Escaped(json).to_string());
    }

    /// Adds the position as it is displayed.
    pub(crate) fn push_position(&mut self, position: FeedPosition) {
        self.0.extend_from_slice(&hex_digits(position.cluster));
        self.push("-");
        self.push_hex(position.zxid.0);
        self.push("-");
        self.0.extend_from_slice(&hex_digits(position.chain));
    }

    /// Adds a part of a snapshot.
    pub(crate) fn push_nodes(&mut self, nodes: &[FeedChange<'_>]) {
        self.push(r#"{"nodes":"#);
        self.push_changes(nodes.chunks(1));
        self.push("}");
    }

    /// Adds a group, in which an `Existing` change is the previous value for the change after it.
    pub(crate) fn push_group(&mut self, group: &FeedGroup<'_>) {
        let is_previous = |change: &FeedChange<'_>| change.kind == FeedChangeKind::Existing;
        self.push(r#"{"changes":"#);
        self.push_changes(group.changes.chunk_by(|change, _| is_previous(change)));
        self.push_number(r#","time_ms":"#, group.time_ms);
        self.push(r#","zxid":"0x"#);
        self.push_hex(group.position.zxid.0);
        self.push(r#""}"#);
    }

    /// Adds an array. Each item is a change, optionally after its previous value.
    fn push_changes<'a>(&mut self, items: impl Iterator<Item = &'a [FeedChange<'a>]>) {
        self.push("[");
        for (index, item) in items.enumerate() {
            if index > 0 {
                self.push(",");
            }
            let previous = item.first().filter(|_| item.len() == 2);
            self.push_change(&item[item.len() - 1], previous);
        }
        self.push("]");
    }

    fn push_change(&mut self, change: &FeedChange<'_>, previous: Option<&FeedChange<'_>>) {
        self.push(r#"{"data":"#);
        self.push_data(change.data);
        self.push(r#","kind":""#);
        self.push(change.kind.name());
        self.push(r#"","path":"#);
        self.push_string(change.path);
        if let Some(previous) = previous {
            self.push(r#","previous":{"data":"#);
            self.push_data(previous.data);
            self.push(r#","stat":"#);
            self.push_stat(previous.stat.as_ref());
            self.push("}");
        }
        self.push(r#","stat":"#);
        self.push_stat(change.stat.as_ref());
        self.push("}");
    }

    fn push_data(&mut self, data: Option<&[u8]>) {
        let Some(data) = data else {
            return self.push("null");
        };
        self.push("\"");
        let start = self.0.len();
        self.0.resize(start + data.len().div_ceil(3) * 4, 0);
        BASE64
            .encode_slice(data, &mut self.0[start..])
            .expect("the room is sufficient");
        self.push("\"");
    }

    fn push_string(&mut self, text: &str) {
        // Without an early exit, the loop compiles to vector instructions.
        let is_plain = text.bytes().fold(true, |is_plain, byte| {
            is_plain & matches!(byte, b' '..=b'~') & (byte != b'"') & (byte != b'\\')
        });
        if !is_plain {
            return self.push_json(&json!(text).to_string());
        }
        self.push("\"");
        self.push(text);
        self.push("\"");
    }

    /// Has the fields of [`crate::api::StatJson`].
    fn push_stat(&mut self, stat: Option<&Stat>) {
        let Some(stat) = stat else {
            return self.push("null");
        };
        self.push_number(r#"{"aversion":"#, stat.aversion);
        self.push_number(r#","ctime":"#, stat.ctime);
        self.push_number(r#","cversion":"#, stat.cversion);
        self.push_number(r#","czxid":"#, stat.czxid);
        self.push_number(r#","data_length":"#, stat.data_length);
        self.push(r#","ephemeral_owner":"0x"#);
        self.push_hex(stat.ephemeral_owner as u64);
        self.push_number(r#"","mtime":"#, stat.mtime);
        self.push_number(r#","mzxid":"#, stat.mzxid);
        self.push_number(r#","num_children":"#, stat.num_children);
        self.push_number(r#","pzxid":"#, stat.pzxid);
        self.push_number(r#","version":"#, stat.version);
        self.push("}");
    }

    #[inline(always)]
    fn push_number(&mut self, before: &str, number: impl Into<i64>) {
        self.push(before);
        match number.into() {
            digit @ 0..=9 => self.0.push(b'0' + digit as u8),
            number => serde_json::to_writer(&mut self.0, &number).expect("a Vec takes all bytes"),
        }
    }

    /// Adds the number without leading zeros.
    fn push_hex(&mut self, number: u64) {
        if number == 0 {
            return self.push("0");
        }
        let zeros = number.leading_zeros() as usize / 4;
        self.0.extend_from_slice(&hex_digits(number)[zeros..]);
    }
}

#[inline]
fn hex_digits(number: u64) -> [u8; 16] {
    std::array::from_fn(|at| b"0123456789abcdef"[(number >> (60 - 4 * at)) as usize % 16])
}

#[cfg(test)]
mod tests {
    use super::*;
    use falconer_wire::zxid::Zxid;

    #[test]
    fn data_of_every_length_is_standard_base64() {
        let bytes: Vec<u8> = (0..=255).rev().collect();
        for len in 0..=bytes.len() {
            let mut text = FeedText::default();
            text.push_data(Some(&bytes[..len]));
            let expected = json!(base64::prelude::BASE64_STANDARD.encode(&bytes[..len]));
            assert_eq!(text.take(), expected.to_string().into_bytes());
        }
    }

    #[test]
    fn numbers_are_written_as_they_are_displayed() {
        let powers = (0..64).map(|bits| 1u64 << bits);
        for number in powers.chain([0, 9, 10, 15, 0x0123_4567_89ab_cdef, u64::MAX]) {
            let position = FeedPosition {
                cluster: number,
                zxid: Zxid(number),
                chain: !number,
            };
            let mut text = FeedText::default();
            text.push_position(position);
            text.push_number(" ", number as i64);
            let expected = format!("{position} {}", number as i64);
            assert_eq!(String::from_utf8(text.take()).unwrap(), expected);
        }
    }
}
