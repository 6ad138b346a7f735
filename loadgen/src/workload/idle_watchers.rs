//! Sessions that each watch a node that never exists, beside another workload. Any event is a
//! violation.

use super::{ConnectionHandle, Ledger, Workload};
use crate::operation::{OpTiming, Reply};
use falconer_wire::code::Code;
use falconer_wire::request::Request;
use std::sync::mpsc::Sender;

pub(crate) struct IdleWatchers {
    root: String,
    /// Gets one message per response.
    responses: Sender<()>,
}

impl IdleWatchers {
    pub(crate) fn new(root: String, responses: Sender<()>) -> IdleWatchers {
        IdleWatchers { root, responses }
    }
}

impl Workload for IdleWatchers {
    type Sent = ();

    fn opened(&mut self, handle: &mut ConnectionHandle<'_, ()>) {
        let path = format!("{}/watched/w{:04}", self.root, handle.index).into();
        handle.send(
            &Request::Exists { path, watch: true },
            (),
            OpTiming {
                due_ns: handle.now_ns,
                begun_ns: handle.now_ns,
            },
        );
    }

    fn issue(&mut self, _handle: &mut ConnectionHandle<'_, ()>, _timing: OpTiming) -> bool {
        false
    }

    fn reply(&mut self, handle: &mut ConnectionHandle<'_, ()>, reply: &Reply<'_, ()>) {
        if reply.err != Code::NO_NODE {
            let violation = handle.bad_code("idle watcher: exists", reply.err);
            handle.meter.violation(violation);
        }
        // The receiver waits only for the first response of each session.
        let _ = self.responses.send(());
    }

    fn ledger(self) -> Ledger {
        Ledger::default()
    }
}
