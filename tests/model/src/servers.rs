//! All server states that the search has met. A server is deterministic, so it handles each input
//! once per state, and the result is reused whatever the other servers and the network are doing.

use crate::server::{Disk, Input, Output, Server, Shared};
use rustc_hash::FxHashMap;
use std::ops::Index;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_128;

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct ServerState(u32);

/// The next state and the outputs, or the violated invariant.
type Transition = Result<(ServerState, Arc<[Output]>), &'static str>;

pub struct Servers {
    pub shared: Shared,
    states: Vec<Server>,
    by_fingerprint: FxHashMap<u128, ServerState>,
    transitions: FxHashMap<(ServerState, Input), Transition>,
}

impl Index<ServerState> for Servers {
    type Output = Server;

    fn index(&self, state: ServerState) -> &Server {
        &self.states[state.0 as usize]
    }
}

impl Servers {
    pub fn new(shared: Shared) -> Servers {
        Servers {
            shared,
            states: Vec::new(),
            by_fingerprint: FxHashMap::default(),
            transitions: FxHashMap::default(),
        }
    }

    pub fn count(&self) -> usize {
        self.states.len()
    }

    pub fn add(&mut self, server: Server) -> ServerState {
        *self
            .by_fingerprint
            .entry(xxh3_128(format!("{server:?}").as_bytes()))
            .or_insert_with(|| {
                self.states.push(server);
                ServerState(self.states.len() as u32 - 1)
            })
    }

    pub fn format(&mut self, id: u16) -> ServerState {
        self.add(Server::start(id, Disk::format(id, 0, false), &self.shared))
    }

    pub fn step(&mut self, state: ServerState, input: Input) -> Transition {
        if let Some(known) = self.transitions.get(&(state, input)) {
            return known.clone();
        }
        let mut server = self[state].clone();
        let transition =
            match catch_unwind(AssertUnwindSafe(|| server.step(input, &mut self.shared))) {
                Ok(outputs) => Ok((self.add(server), outputs.into())),
                Err(panic) => Err(match panic.downcast::<String>() {
                    Ok(text) => &*text.leak(),
                    Err(panic) => panic
                        .downcast_ref::<&str>()
                        .copied()
                        .unwrap_or("a server panics"),
                }),
            };
        self.transitions.insert((state, input), transition.clone());
        transition
    }
}
