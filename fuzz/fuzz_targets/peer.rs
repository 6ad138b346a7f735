//! Servers that have proved who they are and then say anything at all, in any state: to a server that looks for a leader, stands,
//! leads or follows, whose disk is slow or not, and that has a client. It must not end, and must not cut what it has applied.
//! `tests/hostile_peers.rs` does the same with dice.
#![no_main]

use falconer_fuzz::input::Input;
use falconer_fuzz::member::Member;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    let mut input = Input(data);
    let mut member = Member::default();
    member.live(|n| (!input.is_empty()).then(|| usize::from(if n > 256 { input.u16() } else { input.u8().into() }) % n));
    member.checked_tree();
});
