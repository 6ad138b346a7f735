//! Transaction ids. The upper 32 bits hold the epoch of the proposing leader and the lower 32 a
//! counter within that epoch, so numeric order is history order. The type deliberately has no
//! general arithmetic.

use rkyv::Archive;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::num::ParseIntError;

/// A transaction id. Files and messages store its 64 bits unchanged.
#[derive(
    Clone,
    Copy,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Default,
    Archive,
    rkyv::Serialize,
    Serialize,
    Deserialize,
)]
pub struct Zxid(pub u64);

impl Zxid {
    /// Precedes every transaction.
    pub const ZERO: Zxid = Zxid(0);
    /// Follows every transaction. ZooKeeper reads it as -1 and sends it to mean "no zxid".
    pub const MAX: Zxid = Zxid(u64::MAX);

    pub const fn new(epoch: u32, counter: u32) -> Zxid {
        Zxid((epoch as u64) << 32 | counter as u64)
    }

    /// Parses hexadecimal digits without a prefix, as used in file names.
    pub fn from_hex(digits: &str) -> Result<Zxid, ParseIntError> {
        u64::from_str_radix(digits, 16).map(Zxid)
    }

    /// Returns the first zxid of an epoch.
    pub const fn begin(epoch: u32) -> Zxid {
        Zxid::new(epoch, 0)
    }

    pub const fn epoch(self) -> u32 {
        (self.0 >> 32) as u32
    }

    /// Returns the position within the epoch, starting at 0.
    pub const fn counter(self) -> u32 {
        self.0 as u32
    }

    pub const fn next(self) -> Zxid {
        Zxid(self.0 + 1)
    }

    pub const fn previous(self) -> Zxid {
        Zxid(self.0 - 1)
    }

    /// Returns the distance from `earlier`, or `None` if `earlier` is greater.
    pub const fn since(self, earlier: Zxid) -> Option<u64> {
        self.0.checked_sub(earlier.0)
    }
}

/// ZooKeeper's records store zxids as signed integers.
impl From<i64> for Zxid {
    fn from(number: i64) -> Zxid {
        Zxid(number as u64)
    }
}

impl From<Zxid> for i64 {
    fn from(zxid: Zxid) -> i64 {
        zxid.0 as i64
    }
}

impl ArchivedZxid {
    pub fn to_native(&self) -> Zxid {
        Zxid(self.0.to_native())
    }
}

/// Formats the zxid as logs and ZooKeeper's tools do: `0x300000005`.
impl fmt::Display for Zxid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:#x}", self.0)
    }
}

impl fmt::Debug for Zxid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Formats the digits without a prefix, as [`Zxid::from_hex`] parses them.
impl fmt::LowerHex for Zxid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::LowerHex::fmt(&self.0, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_zxid_is_ordered_by_epoch_and_counter() {
        let third = Zxid::begin(3);
        assert_eq!(
            (third.epoch(), third.counter(), third.next().counter()),
            (3, 0, 1)
        );
        assert_eq!(Zxid(0x3_0000_0001), third.next());
        assert!(
            Zxid::ZERO < Zxid::begin(1)
                && Zxid(0x2_ffff_ffff) < third
                && third < third.next()
                && Zxid::default() == Zxid::ZERO
        );
    }

    #[test]
    fn a_zxid_is_formatted_in_hex() {
        let zxid = Zxid::begin(3).next();
        assert_eq!(
            format!("{zxid} {zxid:?} {zxid:x} {zxid:016x}"),
            "0x300000001 0x300000001 300000001 0000000300000001"
        );
    }
}
