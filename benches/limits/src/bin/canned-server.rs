//! `canned-server`: returns a response of the correct size for every ZooKeeper request and stores
//! nothing. It measures the load generator's own cost and the minimum cost of a server's socket
//! I/O.

use clap::Parser;
use falconer_limits::answers::CannedResponder;
use falconer_limits::serving::CannedLoop;
use falconer_runtime::ring::IoBackend;
use std::io;
use std::net::TcpListener;

#[derive(Parser)]
#[command(about, version)]
struct Options {
    /// The port to listen on at 127.0.0.1; 0 selects a free port.
    #[arg(long, default_value_t = 0)]
    port: u16,
    /// Data size of a get response in bytes. Must match the load generator's --size.
    #[arg(long, default_value_t = 100)]
    size: u32,
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=64))]
    threads: u8,
    /// Use epoll instead of io_uring.
    #[arg(long)]
    epoll: bool,
}

fn main() -> io::Result<()> {
    let options = Options::parse();
    falconer_host::process::raise_open_files();
    let listener = TcpListener::bind(("127.0.0.1", options.port))?;
    eprintln!("canned-server: answering on {}", listener.local_addr()?);
    let host = if options.epoll {
        IoBackend::Epoll
    } else {
        IoBackend::Uring
    };
    let serve = |thread: u8| {
        CannedLoop::new(
            host,
            CannedResponder::new(options.size, i64::from(thread) << 48),
        )?
        .run(&listener)
    };
    std::thread::scope(|scope| {
        let threads: Vec<_> = (1..options.threads)
            .map(|thread| scope.spawn(move || serve(thread)))
            .collect();
        let first = serve(0);
        threads
            .into_iter()
            .map(|thread| thread.join().expect("a thread does not panic"))
            .fold(first, Result::and)
    })
}
