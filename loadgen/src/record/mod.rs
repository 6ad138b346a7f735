//! `record`: a proxy between unchanged clients and their servers, which writes the traffic to a
//! trace.
//!
//! The proxy only forwards bytes, and queues a copy for this module's loop. It never waits for that
//! loop: if the queue is full, the trace ends there and is marked, while the forwarding goes on.

mod conversation;
mod proxy;

use crate::args::RecordArgs;
use crate::clock::now_ns;
use crate::output::{print_line, warn};
use crate::trace::{Exchange, Form, TraceWriter};
use conversation::Conversation;
use proxy::{Tap, Tapped, Traffic};
use std::collections::HashMap;
use std::net::TcpListener;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

struct Recorder {
    writer: TraceWriter,
    conversations: HashMap<u64, Conversation>,
    /// The sessions that have lost their connection, and the times at which they expire.
    expiries_us: HashMap<i64, u64>,
}

impl Recorder {
    fn on_traffic(
        &mut self,
        Tapped {
            connection,
            us,
            traffic,
        }: Tapped,
    ) -> Result<(), String> {
        let conversation = self.conversations.entry(connection).or_default();
        match traffic {
            Traffic::FromClient(bytes) => conversation.on_client_bytes(&bytes, us),
            Traffic::FromServer(bytes) => {
                for exchange in conversation.on_server_bytes(&bytes, us) {
                    self.expiries_us.remove(&exchange.session);
                    self.writer.add(exchange)?;
                }
            }
            Traffic::End => {
                let (session, unanswered) =
                    (conversation.open_session(), conversation.unanswered());
                self.conversations.remove(&connection);
                self.writer.header.left_out += unanswered;
                let is_resumed = |id| {
                    self.conversations
                        .values()
                        .any(|other| other.open_session().is_some_and(|(other, _)| other == id))
                };
                self.expiries_us.extend(
                    session
                        .filter(|(id, _)| !is_resumed(*id))
                        .map(|(id, timeout_us)| (id, us + timeout_us)),
                );
            }
        }
        Ok(())
    }

    fn expire_sessions(&mut self, now_us: u64) -> Result<(), String> {
        for (session, us) in self.expiries_us.extract_if(|_, us| *us <= now_us) {
            self.writer.add(Exchange {
                session,
                sent_us: us,
                replied_us: us,
                form: Form::Close,
                ..Exchange::default()
            })?;
        }
        Ok(())
    }
}

/// Runs the command until its time is over or it is interrupted.
pub(crate) fn record(options: &RecordArgs, interrupted: &AtomicBool) -> Result<(), String> {
    let writer = TraceWriter::create(&options.trace.output, options.trace.anonymise)?;
    let listener = TcpListener::bind(options.listen.address)
        .map_err(|error| format!("cannot listen on {}: {error}", options.listen))?;
    let address = listener.local_addr().map_err(|error| error.to_string())?;
    let (tap, queue) = Tap::new(options.buffer_mib as usize * (1 << 20));
    proxy::start(listener, options.servers.clone(), tap.clone())?;
    warn(format_args!(
        "recording on {address}; Ctrl-C writes the trace and closes the connections"
    ));

    let mut recorder = Recorder {
        writer,
        conversations: HashMap::new(),
        expiries_us: HashMap::new(),
    };
    let (begin, mut next_expiry_us, mut result) = (Instant::now(), 0, Ok(()));
    let mut on_traffic = |recorder: &mut Recorder, tapped: Tapped| {
        tap.release(&tapped);
        if tapped.us >= next_expiry_us {
            next_expiry_us = tapped.us + POLL_INTERVAL.as_micros() as u64;
            recorder.expire_sessions(tapped.us)?;
        }
        recorder.on_traffic(tapped)
    };
    while !interrupted.load(Ordering::Relaxed)
        && options
            .duration
            .is_none_or(|duration| begin.elapsed() < duration)
    {
        if let Ok(tapped) = queue.recv_timeout(POLL_INTERVAL)
            && result.is_ok()
        {
            // A full disk must not cut off the clients either.
            result = on_traffic(&mut recorder, tapped)
                .inspect_err(|error| warn(format_args!("{error}; only forwarding from now on")));
        }
        if result.is_ok()
            && tap.is_stopped()
            && !std::mem::replace(&mut recorder.writer.header.fell_behind, true)
        {
            warn(
                "the recorder fell behind, so the trace ends here; only forwarding from now on (raise --buffer-mib, or record fewer clients)",
            );
        }
    }
    result?;
    recorder.writer.header.fell_behind |= tap.stop();
    queue
        .try_iter()
        .try_for_each(|tapped| on_traffic(&mut recorder, tapped))?;
    if !recorder.writer.header.fell_behind {
        recorder.expire_sessions(now_ns() / 1000)?;
    }
    print_line(recorder.writer.finish()?);
    Ok(())
}
