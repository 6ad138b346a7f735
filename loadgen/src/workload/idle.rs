//! Idle sessions, which send only pings.

use super::{ConnectionHandle, Ledger, Workload};
use crate::operation::{OpTiming, Reply};

/// A workload with no operations.
pub(crate) struct Idle;

impl Workload for Idle {
    type Sent = ();

    fn issue(&mut self, _port: &mut ConnectionHandle<'_, ()>, _span: OpTiming) -> bool {
        false
    }

    fn reply(&mut self, _port: &mut ConnectionHandle<'_, ()>, _reply: &Reply<'_, ()>) {}

    fn ledger(self) -> Ledger {
        Ledger::default()
    }
}
