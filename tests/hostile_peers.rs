//! Authenticated peers send arbitrary messages, and the receiving server must not crash in any
//! role. Runs random scripts in the format of the fuzz target `peer`, and asserts that some of them
//! reach the tree.

#[allow(unreachable_pub, reason = "the fuzz crate exports this module")]
#[path = "../fuzz/src/member.rs"]
mod member;

use falconer_wire::random::SimRng;
use falconer_zab::RoleStatus;
use member::Member;

const SCRIPTS: u64 = 1500;

#[test]
fn arbitrary_peer_messages_do_not_crash_a_server() {
    let mut led = 0;
    let mut followed = 0;
    let mut had_history = 0;
    let mut skipped = 0;
    let mut grew = 0;
    for seed in 0..SCRIPTS {
        let mut rng = SimRng::new(seed);
        let mut member = Member::default();
        let mut left = 200 + rng.below(5000);
        member.live(|n| {
            left = left.checked_sub(1)?;
            Some(rng.below(n))
        });
        let (role, has_history) = member.role_status();
        led += u64::from(matches!(role, RoleStatus::Leading { .. }));
        followed += u64::from(matches!(role, RoleStatus::Following { .. }));
        had_history += u64::from(has_history);
        let tree = member.checked_tree();
        skipped += u64::from(tree.skipped_changes() > 0);
        grew += u64::from(
            ["/a", "/c"]
                .into_iter()
                .any(|path| tree.find(path).is_some()),
        );
    }
    println!(
        "of {SCRIPTS} scripts {led} end as a leader, {followed} as a follower, {had_history} with a history"
    );
    println!("{skipped} skipped an inconsistent change, {grew} have a forged node");
    assert!(skipped > SCRIPTS / 100 && grew > SCRIPTS / 100);
    assert!(led > SCRIPTS / 100 && followed > SCRIPTS / 100 && had_history > SCRIPTS / 100);
}
