//! Points in time as given on the command line.

use falconer_runtime::admin::date::log_date;
use falconer_wire::zxid::Zxid;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// A point in the transaction history.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Moment {
    /// After this transaction.
    Zxid(Zxid),
    /// After all transactions up to this time by the leader's clock, in milliseconds since 1970.
    Time(i64),
}

impl Moment {
    /// Parses `0x500000012`, `15m` (ago) or `2026-12-17 21:45:00` (UTC).
    pub fn parse(text: &str) -> Result<Moment, String> {
        if let Some(digits) = text.strip_prefix("0x") {
            return Zxid::from_hex(digits).map(Moment::Zxid).map_err(|error| error.to_string());
        }
        if let Ok(ago) = humantime::parse_duration(text) {
            return Ok(Moment::before_now(ago));
        }
        let full = if text.len() == "2026-12-17 21:45".len() { format!("{text}:00") } else { text.to_owned() };
        let time = humantime::parse_rfc3339_weak(&full);
        let since = time.ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
        since.map(|since| Moment::Time(since.as_millis() as i64)).ok_or_else(|| {
            "expected a zxid such as 0x500000012, a duration ago such as 15m or 2h, or a time in UTC such as \"2026-12-17 21:45:00\"".into()
        })
    }

    pub fn before_now(ago: Duration) -> Moment {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Moment::Time(now.saturating_sub(ago).as_millis() as i64)
    }

    /// Returns true if `self` is earlier than `other`. A zxid and a time cannot be compared and give false.
    pub fn comes_before(self, other: Moment) -> bool {
        match (self, other) {
            (Moment::Zxid(own), Moment::Zxid(other)) => own < other,
            (Moment::Time(own), Moment::Time(other)) => own < other,
            _ => false,
        }
    }

    /// Returns true if the transaction with this zxid and time comes after `self`.
    pub fn is_before(self, zxid: Zxid, time_ms: i64) -> bool {
        match self {
            Moment::Zxid(last) => zxid > last,
            Moment::Time(last_ms) => time_ms > last_ms,
        }
    }
}

impl std::fmt::Display for Moment {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Moment::Zxid(zxid) => write!(f, "zxid {zxid}"),
            Moment::Time(ms) => f.write_str(&utc(*ms)),
        }
    }
}

/// Formats a time as `2026-12-17 21:45:00.123`, which [`Moment::parse`] accepts.
pub fn utc(ms: i64) -> String {
    log_date(ms).replace(',', ".")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn moments_as_people_type_them() {
        assert_eq!(Moment::parse("0x500000012"), Ok(Moment::Zxid(Zxid::new(5, 0x12))));
        let at = Moment::Time(1_795_548_562_534);
        assert_eq!(at.to_string(), "2026-11-24 19:29:22.534");
        for text in ["2026-11-24 19:29:22.534", "2026-11-24T19:29:22.534Z"] {
            assert_eq!(Moment::parse(text), Ok(at), "{text}");
        }
        assert_eq!(Moment::parse("2026-11-24 19:29"), Ok(Moment::Time(1_795_548_540_000)));
        let Moment::Time(before) = Moment::parse("2h").unwrap() else { panic!("a time") };
        let Moment::Time(now) = Moment::before_now(Duration::ZERO) else { panic!("a time") };
        assert!((now - before - 7_200_000).abs() < 5000);
        assert!(Moment::Time(1).comes_before(Moment::Time(2)) && !Moment::Zxid(Zxid(2)).comes_before(Moment::Zxid(Zxid(1))));
        for bad in ["", "yesterday", "0x", "12:30"] {
            assert!(Moment::parse(bad).is_err(), "{bad}");
        }
    }
}
