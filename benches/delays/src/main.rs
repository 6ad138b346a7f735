//! A slow disk and a long network link, for kernels without dm-delay and netem.

mod disk;
mod link;

use std::error::Error;
use std::time::Duration;

const USAGE: &str = "usage: delays disk MICROSECONDS FILE | link MICROSECONDS PORT TARGET_PORT";

fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let delay = Duration::from_micros(arguments.get(1).ok_or(USAGE)?.parse()?);

    // By default, every sleep lasts up to 50 µs longer.
    std::fs::write("/proc/self/timerslack_ns", "1")?;

    match arguments[..] {
        ["disk", _, file] => Ok(disk::serve(file, delay)?),
        ["link", _, port, target] => Ok(link::serve(port.parse()?, target.parse()?, delay)?),
        _ => Err(USAGE.into()),
    }
}
