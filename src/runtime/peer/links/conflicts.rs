//! The shared state about duplicate server ids (`falconer_zab::peer::IdHolders`), and how the log
//! and `status` describe a conflict.

use falconer_admin::obstacles::DuplicateId;
use falconer_zab::peer::{IdHolders, IdStandby, IdVerdict};
use std::net::IpAddr;

/// How long a peer's notice of a second process with this server's id stays valid.
const NOTICE_KEPT_MS: u64 = 3000;
const LOG_EVERY_MS: u64 = 60_000;

#[derive(Default)]
pub(crate) struct IdConflicts {
    pub holders: IdHolders,
    pub standby: IdStandby,
    /// The address of a second process with this server's id, and when a peer last reported it.
    own_rival: Option<(IpAddr, u64)>,
    now_ms: u64,
    next_log_ms: u64,
}

impl IdConflicts {
    pub(super) fn on_verdict(&mut self, peer: u16, verdict: IdVerdict) {
        self.standby.on_verdict(peer, verdict, self.now_ms);
    }

    pub(super) fn on_notice(&mut self, address: IpAddr) {
        self.own_rival = Some((address, self.now_ms));
    }

    /// `received` yields each open link's peer with the time at which bytes last arrived from it.
    pub(super) fn tick(
        &mut self,
        own: u16,
        is_serving: bool,
        received: impl ExactSizeIterator<Item = (u16, u64)>,
        now_ms: u64,
    ) {
        self.now_ms = now_ms;
        self.standby.review(received.len(), is_serving, now_ms);
        self.holders.tick(now_ms, received);
        self.own_rival
            .take_if(|(_, at_ms)| now_ms >= *at_ms + NOTICE_KEPT_MS);
        if now_ms >= self.next_log_ms
            && let Some(conflict) = self.duplicate(own)
        {
            self.next_log_ms = now_ms + LOG_EVERY_MS;
            tracing::error!("{conflict}");
        }
    }

    pub(super) fn duplicate(&self, own: u16) -> Option<DuplicateId> {
        if self.standby.is_active() {
            return Some(DuplicateId {
                id: own,
                rejected_address: None,
            });
        }
        let (id, address) = self
            .own_rival
            .map(|(address, _)| (own, address))
            .or_else(|| self.holders.conflicts().next())?;
        Some(DuplicateId {
            id,
            rejected_address: Some(address.to_string()),
        })
    }
}
