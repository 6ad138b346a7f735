//! Tests of ensembles whose epochs are high, as they are after restores.

use super::*;

#[test]
fn an_empty_server_joins_at_any_epoch_and_follows_the_next_leader() {
    for first in [1 << 21, 1 << 30] {
        let promised = |server| if server == 1 { 0 } else { first };
        let mut net = ZabTestNet::new(3, 0, |server| {
            start(&[LogPosition::default()], promised(server))
        });
        net.wait(2000);
        let (leader, epoch) = net.leader().unwrap();
        assert!(epoch > first);

        net.zab(leader).set_disk_full(true);
        net.wait(500);
        assert_eq!(
            net.servers[&1].published.last(),
            Some(&Zxid::begin(epoch + 1))
        );
    }
}

#[test]
fn a_server_with_data_accepts_the_epoch_of_a_restore_but_not_any_epoch() {
    let (mut net, _, _, followers) = led(500);
    let cx = &net.zab(followers[0]).cx;
    let minutes_in_30_years = 30 * 366 * 24 * 60;
    assert!(cx.is_plausible_epoch(minutes_in_30_years));
    assert!(!cx.is_plausible_epoch(1 << 30));
}
