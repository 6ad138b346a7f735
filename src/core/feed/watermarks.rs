//! The zxid up to which each session's client is known to have received its watch events.
//!
//! A stock client reports only the zxid of its last response, which may be far behind its events.
//! So its server logs *delivery marks*: empty multis that no request waits for, which every release
//! applies as no-ops. A server submits a mark only once the client has received every event up to
//! the session's previous mark. The second newest mark is therefore a watermark, on every server.
//! Not knowing a mark only lowers it.

use falconer_wire::zxid::Zxid;
use std::collections::BTreeMap;

#[derive(Default)]
pub(crate) struct Watermarks {
    /// By session: the second newest mark and the newest.
    marks: BTreeMap<i64, (Option<Zxid>, Zxid)>,
}

impl Watermarks {
    pub(crate) fn on_mark(&mut self, session: i64, zxid: Zxid) {
        let previous = self.marks.get(&session).map(|(_, newest)| *newest);
        self.marks.insert(session, (previous, zxid));
    }

    pub(crate) fn get(&self, session: i64) -> Option<Zxid> {
        self.marks.get(&session)?.0
    }

    /// Returns the session's last two marks, or as many as it has.
    pub(crate) fn last_marks(&self, session: i64) -> impl DoubleEndedIterator<Item = Zxid> {
        self.marks
            .get(&session)
            .into_iter()
            .flat_map(|(previous, newest)| previous.iter().chain([newest]).copied())
    }

    pub(crate) fn remove(&mut self, session: i64) {
        self.marks.remove(&session);
    }
}
