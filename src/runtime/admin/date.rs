//! Date formatting for Java-compatible output and version strings. `build.rs` includes this file too.
//!
//! All dates are UTC, so the output does not depend on the machine's time zone.

/// Formats Unix time in milliseconds as `Thu Jan 01 00:00:00 UTC 1970`.
pub fn date(ms: i64) -> String {
    let (days, second) = (ms.div_euclid(86_400_000), ms.rem_euclid(86_400_000) / 1000);
    let (year, month, day) = civil(days);
    let weekday = ["Thu", "Fri", "Sat", "Sun", "Mon", "Tue", "Wed"][days.rem_euclid(7) as usize];
    let name = ["Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec"][month - 1];
    format!("{weekday} {name} {day:02} {:02}:{:02}:{:02} UTC {year}", second / 3600, second / 60 % 60, second % 60)
}

/// Converts days since 1970-01-01 to a Gregorian year, month and day. Counts in 400-year eras that start in March, so that the leap day
/// comes last.
fn civil(days: i64) -> (i64, usize, i64) {
    let shifted = days + 719_468;
    let (era, day_of_era) = (shifted.div_euclid(146_097), shifted.rem_euclid(146_097));
    let year_of_era = (day_of_era - day_of_era / 1460 + day_of_era / 36_524 - day_of_era / 146_096) / 365;
    let day_of_year = day_of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
    let from_march = (5 * day_of_year + 2) / 153;
    let day = day_of_year - (153 * from_march + 2) / 5 + 1;
    let month = if from_march < 10 { from_march + 3 } else { from_march - 9 };
    (era * 400 + year_of_era + i64::from(month <= 2), month as usize, day)
}

/// Formats Unix time in milliseconds as Java's loggers do: `2026-11-24 19:29:22,534`.
pub fn log_date(ms: i64) -> String {
    let (days, in_day) = (ms.div_euclid(86_400_000), ms.rem_euclid(86_400_000));
    let ((year, month, day), second) = (civil(days), in_day / 1000);
    format!("{year}-{month:02}-{day:02} {:02}:{:02}:{:02},{:03}", second / 3600, second / 60 % 60, second % 60, in_day % 1000)
}

/// Formats Unix time in seconds as a build date: `2026-11-24 19:29 UTC`.
pub fn build_date(seconds: i64) -> String {
    let (days, second) = (seconds.div_euclid(86_400), seconds.rem_euclid(86_400));
    let (year, month, day) = civil(days);
    format!("{year}-{month:02}-{day:02} {:02}:{:02} UTC", second / 3600, second / 60 % 60)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dates() {
        assert_eq!(date(0), "Thu Jan 01 00:00:00 UTC 1970");
        assert_eq!(date(951_782_400_000), "Tue Feb 29 00:00:00 UTC 2000");
        assert_eq!(date(1_795_548_562_534), "Tue Nov 24 19:29:22 UTC 2026");
        assert_eq!(date(-1), "Wed Dec 31 23:59:59 UTC 1969");
        assert_eq!(log_date(1_795_548_562_534), "2026-11-24 19:29:22,534");
        assert_eq!(build_date(1_729_207_260), "2024-10-17 23:21 UTC");
    }
}
