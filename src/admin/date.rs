//! Date formatting for Java-compatible output.
//!
//! All dates are UTC, so the output does not depend on the machine's time zone.

use jiff::SignedDuration;
use jiff::civil::{DateTime, datetime};

/// Formats Unix time in milliseconds as `Thu Jan 01 00:00:00 UTC 1970`.
pub fn date(ms: i64) -> String {
    utc(SignedDuration::from_millis(ms))
        .strftime("%a %b %d %H:%M:%S UTC %Y")
        .to_string()
}

/// Formats Unix time in milliseconds as Java's loggers do: `2026-11-24 19:29:22,534`.
pub fn log_date(ms: i64) -> String {
    let time = utc(SignedDuration::from_millis(ms));
    format!(
        "{},{:03}",
        time.strftime("%Y-%m-%d %H:%M:%S"),
        time.millisecond()
    )
}

/// Saturates at the years -9999 and 9999. `jiff::Timestamp` ends before 9999-12-31, the expiry date
/// of certificates that never expire.
fn utc(since_epoch: SignedDuration) -> DateTime {
    datetime(1970, 1, 1, 0, 0, 0, 0).saturating_add(since_epoch)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dates_are_formatted_in_utc() {
        assert_eq!(date(0), "Thu Jan 01 00:00:00 UTC 1970");
        assert_eq!(date(951_782_400_000), "Tue Feb 29 00:00:00 UTC 2000");
        assert_eq!(date(1_795_548_562_534), "Tue Nov 24 19:29:22 UTC 2026");
        assert_eq!(date(-1), "Wed Dec 31 23:59:59 UTC 1969");
        assert_eq!(date(253_402_300_799_000), "Fri Dec 31 23:59:59 UTC 9999");
        assert_eq!(date(i64::MAX), "Fri Dec 31 23:59:59 UTC 9999");
        assert_eq!(log_date(7), "1970-01-01 00:00:00,007");
        assert_eq!(log_date(1_795_548_562_534), "2026-11-24 19:29:22,534");
    }
}
