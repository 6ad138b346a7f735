//! Session churn. Each operation closes a session; the worker then opens a new one and times its
//! handshake.

use super::{ConnectionHandle, Workload};
use crate::operation::{OpTiming, Reply};

/// A workload that only opens and closes sessions.
pub(crate) struct Storm;

impl Workload for Storm {
    type Sent = ();

    fn issue(&mut self, handle: &mut ConnectionHandle<'_, ()>, _span: OpTiming) -> bool {
        handle.session.close(handle.now_ns);
        // The timed operation is the handshake that follows.
        *handle.running -= 1;
        true
    }

    fn reply(&mut self, _port: &mut ConnectionHandle<'_, ()>, _reply: &Reply<'_, ()>) {}
}
