//! Points in time as given on the command line.

use falconer_admin::date::log_date;
use falconer_wire::zxid::Zxid;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// A point in the transaction history.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum PointInTime {
    /// After this transaction.
    Zxid(Zxid),
    /// After all transactions up to this time by the leader's clock, in milliseconds since 1970.
    Time(i64),
}

/// A point in time, or the duration since it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Moment {
    Fixed(PointInTime),
    Ago(Duration),
}

impl Moment {
    /// Parses `0x500000012`, `15m` (ago) or `2026-12-17 21:45:00` (UTC).
    pub(super) fn parse(text: &str) -> Result<Moment, String> {
        if let Some(digits) = text.strip_prefix("0x") {
            return Zxid::from_hex(digits)
                .map(|zxid| Moment::Fixed(PointInTime::Zxid(zxid)))
                .map_err(|error| error.to_string());
        }
        if let Ok(ago) = humantime::parse_duration(text) {
            return Ok(Moment::Ago(ago));
        }
        let full = if text.len() == "2026-12-17 21:45".len() {
            format!("{text}:00")
        } else {
            text.to_owned()
        };
        let time = humantime::parse_rfc3339_weak(&full);
        let since = time
            .ok()
            .and_then(|time| time.duration_since(UNIX_EPOCH).ok());
        since
            .map(|since| Moment::Fixed(PointInTime::Time(since.as_millis() as i64)))
            .ok_or_else(|| {
                "expected a zxid such as 0x500000012, a duration ago such as 15m or 2h, or a time \
                 in UTC such as \"2026-12-17 21:45:00\""
                    .into()
            })
    }

    pub(super) fn is_relative(self) -> bool {
        matches!(self, Moment::Ago(_))
    }
}

impl PointInTime {
    /// After every transaction.
    pub(super) const END: PointInTime = PointInTime::Zxid(Zxid::MAX);

    /// Returns true if `self` is earlier than `other`. A zxid and a time cannot be compared and
    /// give false.
    pub(super) fn comes_before(self, other: PointInTime) -> bool {
        match (self, other) {
            (PointInTime::Zxid(own), PointInTime::Zxid(other)) => own < other,
            (PointInTime::Time(own), PointInTime::Time(other)) => own < other,
            _ => false,
        }
    }

    /// Returns true if the transaction with this zxid and time comes after `self`.
    pub(super) fn is_before(self, zxid: Zxid, time_ms: i64) -> bool {
        match self {
            PointInTime::Zxid(last) => zxid > last,
            PointInTime::Time(last_ms) => time_ms > last_ms,
        }
    }
}

impl std::fmt::Display for PointInTime {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            PointInTime::Zxid(zxid) => write!(f, "zxid {zxid}"),
            PointInTime::Time(ms) => f.write_str(&utc(*ms)),
        }
    }
}

/// Returns this machine's time in milliseconds since 1970.
pub(super) fn now_ms() -> i64 {
    unix_ms(SystemTime::now())
}

pub(super) fn unix_ms(time: SystemTime) -> i64 {
    time.duration_since(UNIX_EPOCH)
        .unwrap_or_default()
        .as_millis() as i64
}

/// Formats a time as `2026-12-17 21:45:00.123`, which [`Moment::parse`] accepts.
pub(super) fn utc(ms: i64) -> String {
    log_date(ms).replace(',', ".")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zxids_durations_and_times_are_parsed() {
        assert_eq!(
            Moment::parse("0x500000012"),
            Ok(Moment::Fixed(PointInTime::Zxid(Zxid::new(5, 0x12))))
        );
        let at = PointInTime::Time(1_795_548_562_534);
        assert_eq!(at.to_string(), "2026-11-24 19:29:22.534");
        for text in ["2026-11-24 19:29:22.534", "2026-11-24T19:29:22.534Z"] {
            assert_eq!(Moment::parse(text), Ok(Moment::Fixed(at)), "{text}");
        }
        assert_eq!(
            Moment::parse("2026-11-24 19:29"),
            Ok(Moment::Fixed(PointInTime::Time(1_795_548_540_000)))
        );
        assert_eq!(
            Moment::parse("2h"),
            Ok(Moment::Ago(Duration::from_secs(7200)))
        );
        assert!(
            PointInTime::Time(1).comes_before(PointInTime::Time(2))
                && !PointInTime::Zxid(Zxid(2)).comes_before(PointInTime::Zxid(Zxid(1)))
        );
        for bad in ["", "yesterday", "0x", "12:30"] {
            assert!(Moment::parse(bad).is_err(), "{bad}");
        }
    }
}
