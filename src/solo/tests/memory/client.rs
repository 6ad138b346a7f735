//! A client with a link of limited speed, and the socket that the server has for it.

use crate::SoloClient;
use falconer_core::shard::Shard;
use falconer_wire::code::Code;
use falconer_wire::create_mode::CreateMode;
use falconer_wire::jute::JuteReader;
use falconer_wire::request::{CreateRequest, OPEN_ACL, Request};
use falconer_wire::response::ReplyHeader;

/// The node that clients read and write.
pub(super) const NODE: &str = "/large";
pub(super) const VALUE_BYTES: usize = 500_000;
/// The length of every watched path.
pub(super) const PATH_BYTES: usize = 156;
pub(super) const FAST_BYTES_PER_S: usize = 50_000_000;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Work {
    Read,
    /// Overwrites the node with this many bytes.
    Write(usize),
    /// Adds a node of this many bytes.
    Create(usize),
    /// Watches another path with each request.
    Watch,
}

/// What a client does.
#[derive(Clone, Copy, Debug)]
pub(super) struct Behaviour {
    pub work: Work,
    pub requests: usize,
    /// How many of them may await their responses.
    pub depth: usize,
    pub start_ms: u64,
    /// The pause after each response.
    pub pause_ms: u64,
    pub bytes_per_s: usize,
    /// It falls silent after sending and reading this much.
    pub bytes_max: usize,
    pub timeout_ms: u64,
}

impl Behaviour {
    pub(super) fn fast(work: Work, requests: usize) -> Behaviour {
        Behaviour {
            work,
            requests,
            depth: 1,
            start_ms: 0,
            pause_ms: 0,
            bytes_per_s: FAST_BYTES_PER_S,
            bytes_max: usize::MAX,
            timeout_ms: 600_000,
        }
    }
}

pub(super) struct Client {
    pub behaviour: Behaviour,
    pub socket: SoloClient,
    pub is_paused: bool,
    /// The server or the client has closed the connection.
    pub is_closed: bool,
    pub has_sent_garbage: bool,
    pub responses: usize,
    pub errors: usize,
    /// The longest time for which a request was outstanding and no response arrived.
    pub longest_wait_ms: u64,
    requests: usize,
    /// When the last response arrived, or the client began to wait for one.
    heard_ms: u64,
    transferred_bytes: usize,
    unsent: Vec<u8>,
    /// The server's send in flight, and how much of it has been read.
    send: Option<(Vec<u8>, usize)>,
    received: Vec<u8>,
}

impl Client {
    pub(super) fn new(behaviour: Behaviour, socket: SoloClient) -> Client {
        Client {
            behaviour,
            socket,
            is_paused: false,
            is_closed: false,
            has_sent_garbage: false,
            responses: 0,
            errors: 0,
            longest_wait_ms: 0,
            requests: 0,
            heard_ms: 0,
            transferred_bytes: 0,
            unsent: Vec::new(),
            send: None,
            received: Vec::new(),
        }
    }

    pub(super) fn is_done(&self) -> bool {
        self.is_closed || self.responses == self.behaviour.requests
    }

    /// Returns what the client has yet to send of its requests.
    pub(super) fn unsent_bytes(&self) -> usize {
        self.unsent.len()
    }

    /// Issues the requests that are due.
    pub(super) fn issue(&mut self, now_ms: u64) {
        let plan = self.behaviour;
        if self.requests > self.responses {
            self.longest_wait_ms = self.longest_wait_ms.max(now_ms - self.heard_ms);
        } else if now_ms >= plan.start_ms.max(self.heard_ms + plan.pause_ms) {
            self.heard_ms = now_ms;
        } else {
            return;
        }

        while self.requests < plan.requests.min(self.responses + plan.depth) {
            self.requests += 1;
            self.encode_request();
        }
    }

    fn encode_request(&mut self) {
        let SoloClient { shard, conn } = self.socket;
        let name = format!("/{shard}-{}-{}-", conn.0, self.requests);
        let own_path = name.clone() + &"x".repeat(PATH_BYTES - name.len());
        let value = match self.behaviour.work {
            Work::Write(bytes) | Work::Create(bytes) => vec![0; bytes],
            Work::Read | Work::Watch => Vec::new(),
        };

        let request = match self.behaviour.work {
            Work::Read => Request::GetData {
                path: NODE.into(),
                watch: false,
            },
            Work::Write(_) => Request::SetData {
                path: NODE.into(),
                data: Some(&value),
                version: -1,
            },
            Work::Create(_) => create(&own_path, &value),
            Work::Watch => Request::Exists {
                path: own_path.as_str().into(),
                watch: true,
            },
        };
        request.encode_frame(self.requests as i32, &mut self.unsent);
    }

    /// Sends up to `bytes`, unless the server has paused the connection. Returns how many it sent.
    pub(super) fn send(&mut self, shard: &mut Shard, bytes: usize) -> usize {
        let bytes = bytes.min(self.unsent.len()).min(self.bytes_left());
        if bytes == 0 || self.is_paused || self.is_closed {
            return 0;
        }

        shard.receive(self.socket.conn, &self.unsent[..bytes]);
        self.unsent.drain(..bytes);
        self.transferred_bytes += bytes;
        bytes
    }

    pub(super) fn flush(&mut self, shard: &mut Shard) {
        if self.send.is_none() {
            let output = shard.take_output(self.socket.conn);
            self.send = (!output.is_empty()).then_some((output, 0));
        }
    }

    /// Reads up to `bytes` of the send in flight. Returns how many it read.
    pub(super) fn read(&mut self, shard: &mut Shard, bytes: usize, now_ms: u64) -> usize {
        let Some((output, from)) = self.send.take() else {
            return 0;
        };
        let bytes = bytes.min(output.len() - from).min(self.bytes_left());
        self.received.extend_from_slice(&output[from..from + bytes]);
        self.transferred_bytes += bytes;
        self.take_responses(now_ms);

        if from + bytes == output.len() {
            shard.sent(self.socket.conn, output);
        } else {
            shard.on_output_read(bytes as u64);
            self.send = Some((output, from + bytes));
        }
        bytes
    }

    fn take_responses(&mut self, now_ms: u64) {
        let mut frames = JuteReader::new(&self.received);
        let mut rest_bytes = self.received.len();
        while let Ok(Some(frame)) = frames.buffer() {
            let header = ReplyHeader::decode(&mut JuteReader::new(frame)).unwrap();
            self.responses += 1;
            assert_eq!(header.xid, self.responses as i32);

            self.errors += usize::from(![Code::OK, Code::NO_NODE].contains(&header.err));
            self.heard_ms = now_ms;
            rest_bytes = frames.rest().len();
        }
        self.received.drain(..self.received.len() - rest_bytes);
    }

    pub(super) fn close(&mut self, shard: &mut Shard) {
        self.is_closed = true;
        self.unsent = Vec::new();
        self.send = None;
        shard.closed(self.socket.conn);
    }

    fn bytes_left(&self) -> usize {
        self.behaviour.bytes_max - self.transferred_bytes
    }
}

pub(super) fn create<'a>(path: &'a str, value: &'a [u8]) -> Request<'a> {
    Request::Create(CreateRequest {
        path: path.into(),
        data: Some(value),
        acl: OPEN_ACL,
        mode: CreateMode::Persistent,
    })
}
