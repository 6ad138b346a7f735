//! Node names and data. Both are deterministic functions of key and version, so a response can be
//! verified without storing what was sent.

use serde::Deserialize;
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

/// Size of the header before the filler: a tag, the key and the version.
const HEAD_BYTES: usize = 12;
/// Number of distinct offsets into the filler. It is prime, so that adjacent keys get different
/// data.
const STARTS: u64 = 4093;

/// Distribution of data sizes in bytes. A given key and version always get the same size.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize)]
#[serde(untagged)]
pub enum SizeDistribution {
    Fixed(u32),
    /// Uniform over an inclusive range.
    Between([u32; 2]),
    /// A weighted choice.
    OneOf(Vec<WeightedSize>),
}

/// One size of a weighted distribution.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WeightedSize {
    #[serde(alias = "count")]
    pub size: u32,
    pub weight: u32,
}

impl SizeDistribution {
    pub fn max(&self) -> usize {
        let max = match self {
            SizeDistribution::Fixed(size) => *size,
            SizeDistribution::Between([_, last]) => *last,
            SizeDistribution::OneOf(list) => list.iter().map(|entry| entry.size).max().unwrap_or(0),
        };
        max as usize
    }

    /// Returns the size of a key at a version.
    pub fn of(&self, key: u32, version: i32) -> usize {
        let drawn = || XorShiftRng::new((u64::from(key) << 32) | u64::from(version as u32)).draw();
        let size = match self {
            SizeDistribution::Fixed(size) => *size,
            SizeDistribution::Between([first, last]) => {
                first + ((u64::from(drawn()) * u64::from(last - first + 1)) >> 32) as u32
            }
            SizeDistribution::OneOf(list) => {
                let total: u64 = list.iter().map(|entry| u64::from(entry.weight)).sum();
                let point = (u64::from(drawn()) * total) >> 32;
                let mut end = 0;
                let hit = list.iter().find(|entry| {
                    end += u64::from(entry.weight);
                    point < end
                });
                hit.map_or(0, |entry| entry.size)
            }
        };
        size as usize
    }

    /// Checks that the distribution is well formed and within the size limit.
    pub fn validate(&self) -> Result<(), String> {
        match self {
            SizeDistribution::Between([first, last]) if first > last => Err(format!(
                "size [{first}, {last}]: the minimum exceeds the maximum"
            )),
            SizeDistribution::OneOf(list) if list.iter().all(|entry| entry.weight == 0) => {
                Err("size: no entry has a weight".into())
            }
            _ if self.max() > 8 << 20 => {
                Err(format!("size {}: exceeds the maximum of 8 MiB", self.max()))
            }
            _ => Ok(()),
        }
    }
}

impl std::fmt::Display for SizeDistribution {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            SizeDistribution::Fixed(size) => write!(f, "{size} B"),
            SizeDistribution::Between([first, last]) => write!(f, "{first} to {last} B"),
            SizeDistribution::OneOf(list) => {
                let parts: Vec<String> = list
                    .iter()
                    .map(|entry| format!("{} x{}", entry.size, entry.weight))
                    .collect();
                write!(f, "{} B", parts.join(", "))
            }
        }
    }
}

/// Generates the data for any key and version.
pub struct Content {
    sizes: SizeDistribution,
    filler: Vec<u8>,
}

impl Content {
    pub fn new(sizes: SizeDistribution) -> Content {
        let mut rng = XorShiftRng::new(0x5eed);
        let filler = (0..sizes.max() + STARTS as usize)
            .map(|_| rng.draw() as u8)
            .collect();
        Content { sizes, filler }
    }

    /// Returns the data size of a key at a version.
    pub fn size(&self, key: u32, version: i32) -> usize {
        self.sizes.of(key, version)
    }

    fn head(key: u32, version: i32) -> [u8; HEAD_BYTES] {
        let mut head = [0; HEAD_BYTES];
        head[..4].copy_from_slice(b"load");
        head[4..8].copy_from_slice(&key.to_be_bytes());
        head[8..].copy_from_slice(&version.to_be_bytes());
        head
    }

    fn tail(&self, key: u32, version: i32, size: usize) -> &[u8] {
        let start = ((u64::from(key) << 7) + version as u64) % STARTS;
        &self.filler[start as usize..][..size.saturating_sub(HEAD_BYTES)]
    }

    /// Returns the version in the data's header, or `None` if the data is too short to have one.
    pub fn version_in(data: &[u8]) -> Option<i32> {
        data.get(8..HEAD_BYTES)
            .map(|bytes| i32::from_be_bytes(bytes.try_into().expect("four bytes")))
    }

    /// Returns the version in the data's header. For data that is too short to have one, returns
    /// the newest of `possible` that has this data.
    pub fn version_of(&self, key: u32, data: &[u8], possible: RangeInclusive<i32>) -> Option<i32> {
        let has_data = |version: &i32| self.matches(key, *version, data);
        Content::version_in(data).or_else(|| possible.rev().find(has_data))
    }

    /// Replaces `out` with the data of a key at a version.
    pub fn write(&self, key: u32, version: i32, out: &mut Vec<u8>) {
        let size = self.size(key, version);
        out.clear();
        out.extend_from_slice(&Content::head(key, version)[..HEAD_BYTES.min(size)]);
        out.extend_from_slice(self.tail(key, version, size));
    }

    /// Returns true if `data` is exactly the data of this key and version.
    pub fn matches(&self, key: u32, version: i32, data: &[u8]) -> bool {
        let size = self.size(key, version);
        let head = &Content::head(key, version)[..HEAD_BYTES.min(size)];
        data.len() == size
            && data.starts_with(head)
            && &data[head.len()..] == self.tail(key, version, size)
    }
}

/// Appends `value` in decimal, zero-padded to `width` digits.
fn push_decimal(out: &mut String, mut value: u64, width: usize) {
    let mut digits = [b'0'; 20];
    let mut start = digits.len();
    for _ in digits.len()..width {
        out.push('0');
    }
    while value > 0 || digits.len() - start < width.min(digits.len()) {
        start -= 1;
        digits[start] = b'0' + (value % 10) as u8;
        value /= 10;
    }
    for &digit in &digits[start..] {
        out.push(digit as char);
    }
}

/// Assignment of keys to directories. `Uneven` holds the first key of each directory, followed by
/// the total number of keys.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Directories {
    /// The same number of keys in each directory.
    Even(u32),
    Uneven(Arc<[u32]>),
}

impl Directories {
    /// Distributes `keys` keys over directories whose sizes are drawn from `counts`, with at least
    /// one key each.
    pub fn new(counts: &SizeDistribution, keys: u32) -> Directories {
        if let SizeDistribution::Fixed(count) = counts {
            return Directories::Even((*count).max(1));
        }
        let mut starts = vec![0];
        while let Some(&start) = starts.last().filter(|start| **start < keys) {
            let count = counts.of(starts.len() as u32, 0).max(1) as u32;
            starts.push(start.saturating_add(count).min(keys));
        }
        Directories::Uneven(starts.into())
    }

    /// Returns the directory of a key.
    fn of(&self, key: u32) -> u32 {
        match self {
            Directories::Even(count) => key / count,
            Directories::Uneven(starts) => starts
                .partition_point(|start| *start <= key)
                .saturating_sub(1) as u32,
        }
    }

    /// Returns the keys in a directory, given `keys` keys in total.
    pub fn keys(&self, directory: u32, keys: u32) -> Range<u32> {
        match self {
            Directories::Even(count) => {
                directory * count..keys.min((directory + 1).saturating_mul(*count))
            }
            Directories::Uneven(starts) => {
                starts[directory as usize]..starts[directory as usize + 1]
            }
        }
    }

    /// Returns the number of directories for `keys` keys.
    pub fn count(&self, keys: u32) -> u32 {
        match self {
            Directories::Even(count) => keys.div_ceil(*count),
            Directories::Uneven(starts) => starts.len() as u32 - 1,
        }
    }
}

/// Generates the paths of all nodes in a run.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NodePaths {
    /// The node under which all test nodes are created.
    pub root: String,
    pub directories: Directories,
    /// Name lengths of keys and per-connection nodes. A name is never shorter than its number
    /// requires.
    pub names: SizeDistribution,
}

impl NodePaths {
    /// Replaces `out` with the path of the `number`-th directory of keys.
    pub fn dir(&self, out: &mut String, number: u32) {
        self.begin(out, "/d", number, 4);
    }

    /// Replaces `out` with the path of `key`.
    pub fn key(&self, out: &mut String, key: u32) {
        self.dir(out, self.directories.of(key));
        out.push_str("/k");
        push_decimal(out, u64::from(key), self.digits(key, 7));
    }

    /// Replaces `out` with the directory in which connection `number` creates nodes.
    pub fn own_dir(&self, out: &mut String, number: u32) {
        self.begin(out, "/c", number, 4);
    }

    /// Replaces `out` with the path of the `sequence`-th node that connection `number` creates.
    pub fn own(&self, out: &mut String, number: u32, sequence: u32) {
        self.own_dir(out, number);
        out.push_str("/n");
        push_decimal(out, u64::from(sequence), self.digits(number ^ sequence, 8));
    }

    /// Returns the zero-padded width of the number that follows a name's one-letter prefix.
    fn digits(&self, number: u32, least: usize) -> usize {
        self.names.of(number, 0).saturating_sub(1).max(least)
    }

    /// Replaces `out` with the path of the `number`-th directory of sequential nodes.
    pub fn line(&self, out: &mut String, number: u32) {
        self.begin(out, "/q", number, 4);
    }

    fn begin(&self, out: &mut String, kind: &str, number: u32, width: usize) {
        out.clear();
        out.push_str(&self.root);
        out.push_str(kind);
        push_decimal(out, u64::from(number), width);
    }
}

/// A small, fast random number generator (xorshift64*). The same seed gives the same sequence.
pub struct XorShiftRng(u64);

impl XorShiftRng {
    pub fn new(seed: u64) -> XorShiftRng {
        XorShiftRng(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1)
    }

    pub fn draw(&mut self) -> u32 {
        self.0 ^= self.0 >> 12;
        self.0 ^= self.0 << 25;
        self.0 ^= self.0 >> 27;
        (self.0.wrapping_mul(0x2545_f491_4f6c_dd1d) >> 32) as u32
    }

    /// Returns a number in (0, 1], which is safe to pass to a logarithm.
    pub fn unit(&mut self) -> f64 {
        (f64::from(self.draw()) + 1.0) / (f64::from(u32::MAX) + 1.0)
    }

    /// Returns a number below `end`, which must not be 0.
    pub fn below(&mut self, end: u32) -> u32 {
        ((u64::from(self.draw()) * u64::from(end)) >> 32) as u32
    }

    /// Returns a number below `end` from a Zipfian distribution, in which 0 is the most frequent.
    pub fn zipf(&mut self, end: u32, exponent: f64) -> u32 {
        let power = 1.0 - exponent;
        let span = (f64::from(end) + 1.0).powf(power) - 1.0;
        let rank = (1.0 + (1.0 - self.unit()) * span).powf(1.0 / power) as u32;
        rank.saturating_sub(1).min(end - 1)
    }

    /// Returns the index of one of `weights`, which add up to `total`.
    pub fn weighted(&mut self, total: u32, mut weights: impl Iterator<Item = u32>) -> usize {
        let point = self.below(total);
        let mut end = 0;
        let is_hit = |weight| {
            end += weight;
            point < end
        };
        weights.position(is_hit).expect("the weights add up")
    }
}

pub fn validate_zipf(exponent: f64) -> Result<(), String> {
    if exponent > 0.0 && exponent <= 5.0 && exponent != 1.0 {
        Ok(())
    } else {
        Err(format!(
            "zipf {exponent}: the exponent must be above 0, at most 5, and not 1"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn content_differs_by_key_and_version_at_every_size() {
        for size in [0, 3, 12, 13, 100, 1024] {
            let content = Content::new(SizeDistribution::Fixed(size as u32));
            let mut data = Vec::new();
            content.write(70_000, 3, &mut data);
            assert_eq!(data.len(), size);
            assert!(content.matches(70_000, 3, &data));
            assert!(!content.matches(70_000, 3, &[&data[..], b"x"].concat()));
            if size >= HEAD_BYTES {
                assert!(!content.matches(70_000, 4, &data) && !content.matches(70_001, 3, &data));
            }
            if let Some(last) = data.last_mut() {
                *last ^= 1;
                assert!(!content.matches(70_000, 3, &data));
            }
        }
    }

    #[test]
    fn sizes_follow_their_distribution_and_stay_the_same() {
        let list = vec![
            WeightedSize {
                size: 10,
                weight: 9,
            },
            WeightedSize {
                size: 4000,
                weight: 1,
            },
        ];
        let content = Content::new(SizeDistribution::OneOf(list));
        let large = (0..10_000)
            .filter(|&key| content.size(key, 3) == 4000)
            .count();
        assert!((800..1200).contains(&large), "{large}");
        let content = Content::new(SizeDistribution::Between([5, 14]));
        let mut seen = [0; 20];
        let mut data = Vec::new();
        for key in 0..10_000 {
            content.write(key, 1, &mut data);
            assert!(content.matches(key, 1, &data));
            seen[data.len()] += 1;
        }
        assert!(
            seen.iter()
                .enumerate()
                .all(|(len, &count)| (count > 800) == (5..=14).contains(&len)),
            "{seen:?}"
        );
        assert!(
            SizeDistribution::Between([9, 8]).validate().is_err()
                && SizeDistribution::Fixed(9 << 20).validate().is_err()
        );
    }

    #[test]
    fn paths_are_derived_from_key_numbers() {
        let mut path = String::new();
        let mut paths = NodePaths {
            root: "/falconer-loadgen".into(),
            directories: Directories::Even(1000),
            names: SizeDistribution::Fixed(0),
        };
        paths.key(&mut path, 12_345);
        assert_eq!(path, "/falconer-loadgen/d0012/k0012345");
        paths.own(&mut path, 7, 123_456_789);
        assert_eq!(path, "/falconer-loadgen/c0007/n123456789");
        paths.names = SizeDistribution::Fixed(30);
        paths.own(&mut path, 7, 12);
        assert_eq!(
            path,
            "/falconer-loadgen/c0007/n00000000000000000000000000012"
        );
    }

    #[test]
    fn directories_hold_every_key_once() {
        for counts in [
            SizeDistribution::Fixed(7),
            SizeDistribution::Between([1, 9]),
            SizeDistribution::OneOf(vec![WeightedSize { size: 0, weight: 1 }]),
        ] {
            let directories = Directories::new(&counts, 100);
            let mut next = 0;
            for directory in 0..directories.count(100) {
                let keys = directories.keys(directory, 100);
                assert!(keys.start == next && keys.end > next, "{counts}: {keys:?}");
                assert!(keys.clone().all(|key| directories.of(key) == directory));
                next = keys.end;
            }
            assert_eq!(next, 100);
        }
    }

    #[test]
    fn random_numbers_cover_their_range() {
        let mut rng = XorShiftRng::new(1);
        let mut seen = [false; 10];
        for _ in 0..1000 {
            seen[rng.below(10) as usize] = true;
        }
        assert_eq!(seen, [true; 10]);
    }
}
