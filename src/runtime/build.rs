//! Passes the build date to the library, for the version string.
//! The date is `SOURCE_DATE_EPOCH` (seconds since 1970) if that is set, for reproducible builds, and otherwise the current time.

use std::time::{SystemTime, UNIX_EPOCH};

#[path = "admin/date.rs"]
#[allow(dead_code)]
mod date;

fn main() {
    println!("cargo::rerun-if-env-changed=SOURCE_DATE_EPOCH");
    let fixed = std::env::var("SOURCE_DATE_EPOCH").ok().and_then(|seconds| seconds.parse().ok());
    let now = || SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |time| time.as_secs() as i64);
    println!("cargo::rustc-env=FALCONER_BUILD_DATE={}", date::build_date(fixed.unwrap_or_else(now)));
}
