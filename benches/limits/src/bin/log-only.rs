//! `log-only`: parses frames, appends the write requests to a group-committed log, and responds
//! once they are durable. It has no tree and no sessions, so it shows the minimum cost of a durable
//! write. It runs on one thread and never reads its log. Several processes can replicate the
//! log, with a fixed leader.

use clap::Parser;
use falconer_limits::answers::CannedResponder;
use falconer_limits::log::{GroupLog, LogFile};
use falconer_limits::replica::Replica;
use falconer_limits::serving::CannedLoop;
use falconer_runtime::ring::IoBackend;
use std::io;
use std::net::TcpListener;
use std::path::PathBuf;

#[derive(Parser)]
#[command(about, version)]
struct Options {
    /// The port to listen on at 127.0.0.1; 0 selects a free port.
    #[arg(long, default_value_t = 0)]
    port: u16,
    /// A directory on the disk to use.
    #[arg(long, default_value = ".")]
    dir: PathBuf,
    /// Data size of a get response in bytes. Must match the load generator's --size.
    #[arg(long, default_value_t = 100)]
    size: u32,
    /// Use epoll instead of io_uring.
    #[arg(long)]
    epoll: bool,
    /// Lead an ensemble, and wait for its followers on this port at 127.0.0.1.
    #[arg(long, value_name = "PORT")]
    lead: Option<u16>,
    /// The number of followers to wait for.
    #[arg(long, default_value_t = 2, requires = "lead")]
    followers: usize,
    /// Follow the process that leads on this port.
    #[arg(long, value_name = "PORT", conflicts_with = "lead")]
    follow: Option<u16>,
}

fn main() -> io::Result<()> {
    let options = Options::parse();
    falconer_host::process::raise_open_files();
    let log = GroupLog::new(LogFile::create(&options.dir)?);
    let log = match (options.lead, options.follow) {
        (Some(port), _) => Replica::lead(log, port, options.followers)?,
        (None, Some(port)) => Replica::follow(log, port)?,
        (None, None) => Replica::alone(log),
    };
    let listener = TcpListener::bind(("127.0.0.1", options.port))?;
    eprintln!("log-only: listening on {}", listener.local_addr()?);
    let host = if options.epoll {
        IoBackend::Epoll
    } else {
        IoBackend::Uring
    };
    CannedLoop::new(host, CannedResponder::new(options.size, 0))?
        .with_log(log)
        .run(&listener)
}
