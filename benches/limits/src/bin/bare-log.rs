//! `bare-log`: appends durable blocks the way the server writes its log, to a preallocated file
//! with `O_DIRECT`, `O_DSYNC` and io_uring. This bounds the write rate of any durable server.
//! Prints one line of JSON and deletes its file.

use clap::Parser;
use falconer_limits::log::{FILE_BYTES, LogFile};
use falconer_log::LogWriteBuffer;
use falconer_runtime::Waker;
use falconer_runtime::ring::{IoBackend, IoRing, WRITES_MAX, WriteTarget};
use falconer_wire::aligned::AlignedBuf;
use hdrhistogram::Histogram;
use rustix::time::{ClockId, clock_gettime};
use serde::Serialize;
use std::io;
use std::os::fd::AsRawFd;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

#[derive(Parser)]
#[command(about, version)]
struct Options {
    /// A directory on the disk to measure.
    #[arg(long, default_value = ".")]
    dir: PathBuf,
    #[arg(long, default_value_t = 2.0)]
    seconds: f64,
    /// Size of one append in bytes, rounded up to a multiple of 4 KiB.
    #[arg(long, default_value_t = 4096, value_parser = clap::value_parser!(u32).range(4096..=4 << 20))]
    bytes: u32,
    /// Number of concurrent appends.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=WRITES_MAX as i64))]
    in_flight: u8,
    /// Use the epoll backend, which writes on a thread, instead of io_uring.
    #[arg(long)]
    epoll: bool,
}

/// The result of a measurement.
#[derive(Serialize)]
struct AppendReport {
    bytes: u32,
    in_flight: u8,
    direct: bool,
    appends_per_s: f64,
    cpu_us_per_append: f64,
    p50_us: f64,
    p99_us: f64,
    p999_us: f64,
    max_us: f64,
}

fn cpu_time() -> Duration {
    let now = clock_gettime(ClockId::ProcessCPUTime);
    Duration::new(now.tv_sec as u64, now.tv_nsec as u32)
}

fn measure(options: &Options, log: &LogFile) -> io::Result<AppendReport> {
    let host = if options.epoll {
        IoBackend::Epoll
    } else {
        IoBackend::Uring
    };
    let mut ring = IoRing::new(host, Arc::new(Waker::new()?), 1, 4096)?;
    let block = Arc::new(AlignedBuf::with_capacity(options.bytes as usize));
    let bytes = block.len() as u64;
    let mut latencies =
        Histogram::<u64>::new_with_bounds(1000, 60_000_000_000, 3).expect("constant bounds");
    let mut started = [None; WRITES_MAX];
    let mut offset = 0;
    let mut next = 0;
    let mut events = Vec::new();
    let begin = Instant::now();
    let cpu_before = cpu_time();
    while begin.elapsed().as_secs_f64() < options.seconds {
        while let Some(slot) = started[..usize::from(options.in_flight)]
            .iter()
            .position(Option::is_none)
        {
            started[slot] = Some((next, Instant::now()));
            ring.write(
                next,
                WriteTarget {
                    file: log.file.as_raw_fd(),
                    offset,
                    dsync: false,
                },
                LogWriteBuffer::Block(block.clone()),
            );
            next += 1;
            offset = (offset + bytes) % (FILE_BYTES - FILE_BYTES % bytes);
        }
        ring.enter(Some(Duration::from_secs(1)))?;
        ring.reap(&mut events)?;
        events.clear();
        while let Some(written) = ring.next_written() {
            if written.errno != 0 {
                return Err(io::Error::from_raw_os_error(written.errno));
            }
            let slot = started
                .iter()
                .position(|entry| entry.is_some_and(|(op, _)| op == written.op))
                .expect("the write was started");
            let (_, since) = started[slot].take().expect("the slot is occupied");
            latencies.saturating_record(since.elapsed().as_nanos() as u64);
        }
    }
    let elapsed = begin.elapsed();
    let cpu = cpu_time() - cpu_before;
    let us = |quantile| latencies.value_at_quantile(quantile) as f64 / 1000.0;
    Ok(AppendReport {
        bytes: options.bytes,
        in_flight: options.in_flight,
        direct: log.direct,
        appends_per_s: latencies.len() as f64 / elapsed.as_secs_f64(),
        cpu_us_per_append: cpu.as_secs_f64() * 1e6 / latencies.len().max(1) as f64,
        p50_us: us(0.5),
        p99_us: us(0.99),
        p999_us: us(0.999),
        max_us: latencies.max() as f64 / 1000.0,
    })
}

fn main() -> io::Result<()> {
    let options = Options::parse();
    let report = measure(&options, &LogFile::create(&options.dir)?)?;
    println!("{}", serde_json::to_string(&report).expect("numbers only"));
    Ok(())
}
