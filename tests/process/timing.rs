//! Records durations for `benches/latencies`, which fails if they are much longer than with another
//! build.

use std::io::Write;
use std::time::Duration;

/// Appends a line of JSON to the file that `FALCONER_LATENCIES` names, if it is set.
pub(crate) fn record(test: &str, measure: &str, duration: Duration) {
    let Some(path) = std::env::var_os("FALCONER_LATENCIES") else {
        return;
    };
    let ms = duration.as_secs_f64() * 1000.0;
    let line = serde_json::json!({ "test": test, "measure": measure, "ms": ms });
    let mut file = std::fs::File::options()
        .append(true)
        .create(true)
        .open(path)
        .expect("the file for latencies is writable");
    file.write_all(format!("{line}\n").as_bytes()).unwrap();
}
