//! A second process with the id of a running server. Only its handshakes are simulated, because it
//! must never get a link (M2).

use super::*;
use falconer_zab::peer::{
    IdHolders, IdStandby, IdVerdict, PeerHandshake, PeerHello, PeerSecretKey,
};

/// Differs from the run of every simulated server.
const RUN: u128 = u128::MAX;
const DIAL_EVERY_US: u64 = 50_000;

pub(super) struct Duplicate {
    id: u16,
    standby: IdStandby,
}

impl World {
    /// Starts the process once server `id` has links to all others.
    pub(super) fn start_duplicate(&mut self, id: u16, index: usize) -> Option<&'static str> {
        let has_link = |peer| {
            self.machines[&peer]
                .process
                .as_ref()
                .is_some_and(|process| process.links.current(id).is_some())
        };
        if !(1..id).all(has_link) {
            self.after(DIAL_EVERY_US, SimEvent::Fault { index });
            return None;
        }
        self.duplicate = Some(Duplicate {
            id,
            standby: IdStandby::default(),
        });
        self.dial_as_duplicate();
        Some("duplicate id")
    }

    pub(super) fn dial_as_duplicate(&mut self) {
        let Some(Duplicate { id, mut standby }) =
            self.duplicate.take().filter(|_| !self.faults_over)
        else {
            return;
        };
        let now_ms = self.now_ms();
        for peer in 1..id {
            let Some(process) = &mut self.machine(peer).process else {
                standby.on_unreachable(peer);
                continue;
            };
            let holders = process.links.holders(now_ms);
            let verdict = handshake(id, peer, holders, standby.is_active());
            let verdict = verdict.unwrap_or_else(|| {
                panic!("M2: server {peer} links with a second process that has the id {id}")
            });
            holders.on_rejected(id, RUN, [127, 0, 0, 1].into());
            standby.on_verdict(peer, verdict, now_ms);
            standby.review(0, false, now_ms);
        }
        self.duplicate = Some(Duplicate { id, standby });
        self.after(DIAL_EVERY_US, SimEvent::DuplicateDials);
    }
}

/// Runs a handshake from the duplicate to `listener`. Returns `None` if it establishes a link.
fn handshake(id: u16, listener: u16, holders: &IdHolders, is_probe: bool) -> Option<IdVerdict> {
    let hello = |server| PeerHello {
        server,
        cluster: 0,
        has_history: false,
        run_id: RUN,
        uses: 1,
        reads: falconer_wire::link_version::CURRENT,
    };
    let mut in_flight = Vec::new();
    let dial = if is_probe {
        PeerHandshake::probe
    } else {
        PeerHandshake::dial
    };
    let mut ends = [
        PeerHandshake::listen(hello(listener), vec![id], PeerSecretKey::none(), [1; 32]),
        dial(
            hello(id),
            listener,
            PeerSecretKey::none(),
            [2; 32],
            &mut in_flight,
        ),
    ];
    ends[0].set_holders(holders.clone());
    while !in_flight.is_empty() {
        for byte in std::mem::take(&mut in_flight) {
            ends[0]
                .receive(&[byte], &mut in_flight)
                .expect("the servers know each other");
        }
        ends.swap(0, 1);
    }
    assert_eq!(
        ends[0].id_verdict(),
        ends[1].id_verdict(),
        "M2: only one end keeps a link"
    );
    ends[0].id_verdict()
}
