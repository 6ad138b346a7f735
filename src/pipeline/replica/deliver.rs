//! Watch events: who is told about what a transaction changed, each event encoded once, and only to those who may read
//! the node. Refuses to remember: what a connection may not see is gone, and its one-shot watch with it (T10).

use super::super::auth::perm;
use super::super::backlog::PIECE_BYTES;
use super::super::committed::{Committed, Step};
use super::super::conn::{Conn, Phase};
use super::super::identities::Verdicts;
use super::super::message::ConnId;
use super::Replica;
use super::notices::Limit;
use crate::limits::SMALL_SHARE;
use crate::tree::{ChangeKind, path};
use crate::watch::Fired;
use crate::wire::record::{Acl, event};
use crate::wire::response;
use std::collections::BTreeMap;
use std::rc::Rc;

/// Events of so many bytes are not copied for each connection: these share them.
const SHARED_BYTES: usize = 4 << 10;

/// Events in a row that are for the same connections, and about nodes with the same list. They are delivered together.
#[derive(Default)]
pub(super) struct Telling<'c> {
    /// In order.
    conns: Vec<ConnId>,
    acl: Option<&'c [Acl]>,
    frames: Vec<u8>,
    /// How many there are of each kind.
    counts: [u64; 4],
    /// Thousands of nodes with the same long list may have changed.
    verdicts: BTreeMap<ConnId, Verdicts>,
}

impl Telling<'_> {
    /// Whether events wait for this connection.
    pub(super) fn concerns(&self, conn: ConnId) -> bool {
        self.conns.binary_search_by_key(&conn.0, |conn| conn.0).is_ok()
    }

    fn goes_on_with(&self, fired: &[Fired], acl: Option<&[Acl]>) -> bool {
        let same_conns = self.conns.len() == fired.len() && self.conns.iter().zip(fired).all(|(conn, one)| *conn == one.conn);
        same_conns && self.acl.map(<[Acl]>::as_ptr) == acl.map(<[Acl]>::as_ptr) && self.frames.len() < PIECE_BYTES
    }
}

impl Replica {
    /// Finds who watches what the transaction changed. Returns how many events that makes; the last ones wait in `telling`.
    pub(super) fn fire<'c>(&mut self, committed: &Committed, step: &'c Step, telling: &mut Telling<'c>) -> usize {
        let (mut fired, mut told) = (Vec::<Fired>::new(), 0);
        for change in &step.changes {
            let changed = committed.path(change);
            fired.clear();
            match change.kind {
                ChangeKind::Created => self.watches.created(changed, &mut fired),
                ChangeKind::Deleted if crate::mutant!(DeletionsUnwatched) => {}
                ChangeKind::Deleted => self.watches.deleted(changed, &mut fired),
                ChangeKind::DataChanged => self.watches.data_changed(changed, &mut fired),
            }
            told += fired.len();
            for alike in fired.chunk_by(|one, next| one.kind == next.kind && one.conn.0 < next.conn.0) {
                let kind = alike[0].kind;
                let (path, acl) = match kind {
                    event::NODE_CHILDREN_CHANGED => (path::parent(changed).unwrap_or(path::ROOT), change.parent_acl.as_deref()),
                    _ => (changed, change.acl.as_deref()),
                };
                if !telling.goes_on_with(alike, acl) {
                    self.deliver(telling);
                    telling.conns.extend(alike.iter().map(|one| one.conn));
                    telling.acl = acl;
                }
                response::watch_event(&mut telling.frames, self.applied, kind, path);
                // They are numbered from 1.
                telling.counts[(kind - 1) as usize % 4] += 1;
            }
        }
        told
    }

    /// Delivers what waits. Comes before any of these connections is told anything else or goes on, perhaps as somebody else.
    pub(super) fn tell(&mut self, telling: &mut Telling<'_>) {
        if !telling.conns.is_empty() {
            self.deliver(telling);
            telling.verdicts.clear();
        }
    }

    fn deliver(&mut self, telling: &mut Telling<'_>) {
        let Telling { conns, acl, frames, counts, verdicts } = telling;
        let (shared, mut heard) = ((frames.len() >= SHARED_BYTES).then(|| Rc::new(frames.clone())), 0);
        for id in conns.drain(..) {
            self.with_conn(id, |replica, conn| {
                let open = acl.is_none_or(|acl| verdicts.entry(id).or_default().permits(&replica.config.auth, acl, perm::READ, &conn.ids));
                if open && conn.phase == Phase::Open {
                    match &shared {
                        Some(_) => conn.append(shared.clone()),
                        None => conn.output.extend_from_slice(frames),
                    }
                    conn.event_bytes += frames.len();
                    heard += 1;
                    replica.bound_events(conn);
                }
            });
        }
        self.figures.watch_bytes += heard * frames.len() as u64;
        for (all, count) in self.figures.events.iter_mut().zip(std::mem::take(counts)) {
            *all += heard * count;
            self.figures.sent_besides += heard * count;
        }
        frames.clear();
    }

    /// A client cannot be kept from causing events by not reading from it: who does not read them has to go.
    fn bound_events(&mut self, conn: &mut Conn) {
        let all = self.figures.queued_bytes + conn.queued() as u64;
        let squeezed = all > self.config.bounds.queued_bytes_max as u64;
        let most = if squeezed { SMALL_SHARE as usize } else { self.config.bounds.event_bytes_max };
        let bytes = conn.event_bytes;
        if bytes > most {
            self.figures.watchers_closed += 1;
            self.notice(Limit::Events, conn.peer, || format!("has not read {bytes} bytes of watch events (at most {most}), closed"));
            self.close(conn);
        }
    }
}
