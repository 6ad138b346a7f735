//! The process that turns the proxy's traffic into a trace. It saves the trace from time to time,
//! so that its own failure loses only the latest requests.

use super::READY;
use super::conversation::Conversation;
use super::tap::{Tapped, Traffic};
use crate::args::NewTraceArgs;
use crate::output::{print_line, warn};
use crate::trace::{Exchange, Form, TraceWriter};
use std::collections::{HashMap, HashSet};
use std::io::{self, BufReader};
use std::time::{Duration, Instant};

const CHECKPOINT_INTERVAL_MIN: Duration = Duration::from_secs(1);
/// The pause after a checkpoint is this many times as long as the checkpoint took.
const CHECKPOINT_PAUSE_FACTOR: u32 = 100;

struct Recorder {
    writer: TraceWriter,
    conversations: HashMap<u64, Conversation>,
    /// The sessions that have lost their connection, and the times at which they expire.
    expiries_us: HashMap<i64, u64>,
    /// The reasons for which connections were left out. Each causes one warning.
    warned: HashSet<String>,
    next_checkpoint: Instant,
    saved_requests: u64,
}

impl Recorder {
    fn on_traffic(&mut self, tapped: Tapped) -> Result<(), String> {
        match tapped.traffic {
            Traffic::FromClient | Traffic::FromServer => self.on_bytes(tapped)?,
            Traffic::End => self.on_end(tapped.connection, tapped.us),
            Traffic::Tick => self.on_tick(tapped.us)?,
            Traffic::Overflow => {
                self.writer.header.fell_behind = true;
                self.writer.advance_to(u64::MAX)?;
                self.checkpoint()?;
            }
        }
        Ok(())
    }

    fn on_bytes(&mut self, tapped: Tapped) -> Result<(), String> {
        let conversation = self.conversations.entry(tapped.connection).or_default();
        let mut exchanges = Vec::new();
        let decoded = if tapped.traffic == Traffic::FromClient {
            conversation.on_client_bytes(&tapped.bytes, tapped.us)
        } else {
            conversation.on_server_bytes(&tapped.bytes, tapped.us, &mut exchanges)
        };
        if let Err(reason) = decoded {
            *self.writer.header.connections_left_out.get_or_insert(0) += 1;
            if self.warned.insert(reason.to_string()) {
                warn(format_args!(
                    "a connection is forwarded but not recorded: {reason}"
                ));
            }
        }
        for exchange in exchanges {
            self.expiries_us.remove(&exchange.session);
            self.writer.add(exchange)?;
        }
        Ok(())
    }

    fn on_end(&mut self, connection: u64, us: u64) {
        let Some(conversation) = self.conversations.remove(&connection) else {
            return;
        };
        self.writer.header.left_out += conversation.unanswered();
        let Some((session, timeout_us)) = conversation.open_session() else {
            return;
        };
        let is_resumed = self
            .conversations
            .values()
            .filter_map(Conversation::open_session)
            .any(|(other, _)| other == session);
        if !is_resumed {
            self.expiries_us.insert(session, us + timeout_us);
        }
    }

    fn on_tick(&mut self, now_us: u64) -> Result<(), String> {
        for (session, us) in self.expiries_us.extract_if(|_, us| *us <= now_us) {
            self.writer.add(Exchange {
                session,
                sent_us: us,
                replied_us: us,
                form: Form::Close,
                ..Exchange::default()
            })?;
        }
        self.writer.advance_to(now_us)?;
        if Instant::now() >= self.next_checkpoint {
            self.checkpoint()?;
        }
        Ok(())
    }

    fn checkpoint(&mut self) -> Result<(), String> {
        if self.writer.header.requests == self.saved_requests {
            return Ok(());
        }
        let begin = Instant::now();
        self.writer.checkpoint()?;
        self.saved_requests = self.writer.header.requests;
        let pause = CHECKPOINT_INTERVAL_MIN.max(begin.elapsed() * CHECKPOINT_PAUSE_FACTOR);
        self.next_checkpoint = Instant::now() + pause;
        Ok(())
    }
}

/// Records the traffic on standard input until that ends, and prints the summary.
pub(crate) fn write_trace(options: &NewTraceArgs, sorting_bytes: usize) -> Result<(), String> {
    // A service manager may send the signal to both processes.
    signal_hook::flag::register(signal_hook::consts::SIGHUP, std::sync::Arc::default())
        .map_err(|error| format!("cannot install signal handlers: {error}"))?;
    let mut recorder = Recorder {
        writer: TraceWriter::create(&options.output, options.anonymise, sorting_bytes)?,
        conversations: HashMap::new(),
        expiries_us: HashMap::new(),
        warned: HashSet::new(),
        next_checkpoint: Instant::now(),
        saved_requests: 0,
    };
    print_line(READY);
    let mut input = BufReader::with_capacity(64 << 10, io::stdin().lock());
    while let Ok(tapped) = Tapped::read(&mut input) {
        recorder.on_traffic(tapped)?;
    }
    let unanswered = recorder
        .conversations
        .values()
        .map(Conversation::unanswered);
    recorder.writer.header.left_out += unanswered.sum::<u64>();
    print_line(recorder.writer.finish()?);
    Ok(())
}
