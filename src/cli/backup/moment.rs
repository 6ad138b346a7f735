//! Points in time as given on the command line.

use falconer_admin::date::log_date;
use falconer_wire::zxid::Zxid;
use jiff::fmt::temporal::Pieces;
use jiff::tz::Offset;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

const EXPECTED: &str = "expected a zxid such as 0x500000012, a duration ago such as 15m, a time in \
    UTC such as \"2026-12-17 21:45\", or a time with an offset such as 2026-12-17T23:45:00+02:00";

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
    /// Parses `0x500000012`, `15m` (ago), `2026-12-17 21:45` (UTC) or `2026-12-17T23:45:00+02:00`.
    pub(super) fn parse(text: &str) -> Result<Moment, String> {
        if let Some(digits) = text.strip_prefix("0x") {
            return Zxid::from_hex(digits)
                .map(|zxid| Moment::Fixed(PointInTime::Zxid(zxid)))
                .map_err(|error| error.to_string());
        }
        if let Ok(ago) = humantime::parse_duration(text) {
            return Ok(Moment::Ago(ago));
        }
        parse_time(text).map(|ms| Moment::Fixed(PointInTime::Time(ms)))
    }

    pub(super) fn is_relative(self) -> bool {
        matches!(self, Moment::Ago(_))
    }
}

/// Returns the milliseconds since 1970. A time without an offset is in UTC.
fn parse_time(text: &str) -> Result<i64, String> {
    // Our own output ends with " UTC", and some logs put a space before the offset.
    let text = text
        .replace(" UTC", "Z")
        .replace(" +", "+")
        .replace(" -", "-");
    let pieces = Pieces::parse(&text).map_err(|_| EXPECTED)?;
    let time = pieces
        .time()
        .ok_or("a date needs a time of day, as in \"2026-12-17 21:45\"")?;
    let offset = match (pieces.to_numeric_offset(), pieces.time_zone_annotation()) {
        (Some(offset), _) => offset,
        (None, None) => Offset::UTC,
        (None, Some(_)) => return Err("give the time zone as an offset, such as +02:00".into()),
    };
    let timestamp = offset.to_timestamp(pieces.date().to_datetime(time));
    match timestamp.map(|timestamp| timestamp.as_millisecond()) {
        Ok(ms) if ms >= 0 => Ok(ms),
        _ => Err("the year must be between 1970 and 9999".into()),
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
        for text in [
            "2026-11-24 19:29:22.534",
            "2026-11-24 19:29:22,534",
            "2026-11-24 19:29:22.534 UTC",
            "2026-11-24T19:29:22.534Z",
            "2026-11-24T19:29:22.534999999Z",
            "2026-11-24T21:29:22.534+02:00",
            "2026-11-24T21:29:22.534+0200",
            "2026-11-24 21:29:22.534 +0200",
            "2026-11-24 14:29:22.534-05",
            "2026-11-25T01:14:22.534+05:45[Asia/Kathmandu]",
        ] {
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
        for bad in [
            "",
            "yesterday",
            "0x",
            "12:30",
            "2026-11-24",
            "2026-02-30 12:00",
            "1969-12-31 23:59",
            "2026-11-24 19:29:22.534 CET",
            "2026-11-24 19:29:22.534+",
            "2026-11-24 19:29:22.534+02:00 UTC",
            "2026-11-24T19:29:22[Europe/Berlin]",
        ] {
            assert!(Moment::parse(bad).is_err(), "{bad}");
        }
    }
}
