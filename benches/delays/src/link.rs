//! Forwards connections between two ports on loopback, and adds a round trip.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Shutdown, TcpListener, TcpStream};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

pub(crate) fn serve(port: u16, target: u16, round_trip: Duration) -> io::Result<()> {
    for near in TcpListener::bind((Ipv4Addr::LOCALHOST, port))?.incoming() {
        let near = near?;
        // The target may not have started yet.
        if let Ok(far) = TcpStream::connect((Ipv4Addr::LOCALHOST, target)) {
            forward(near.try_clone()?, far.try_clone()?, round_trip / 2);
            forward(far, near, round_trip / 2);
        }
    }
    Ok(())
}

fn forward(mut source: TcpStream, mut sink: TcpStream, delay: Duration) {
    let (sender, in_flight) = mpsc::channel();

    thread::spawn(move || {
        let mut buffer = vec![0; 1 << 20];
        while let Ok(len @ 1..) = source.read(&mut buffer) {
            let due = Instant::now() + delay;
            if sender.send((due, buffer[..len].to_vec())).is_err() {
                break;
            }
        }
    });

    thread::spawn(move || {
        sink.set_nodelay(true)?;
        for (due, bytes) in in_flight {
            thread::sleep(due.saturating_duration_since(Instant::now()));
            sink.write_all(&bytes)?;
        }
        sink.shutdown(Shutdown::Both)
    });
}
