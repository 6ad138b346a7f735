//! Sends arbitrary messages from authenticated peers to a server in any role, with one client and a
//! possibly slow disk. The server must not crash or truncate applied transactions.
//! `tests/hostile_peers.rs` runs the same harness with random input.
#![no_main]

use falconer_fuzz::input::Input;
use falconer_fuzz::member::Member;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    let mut input = Input(data);
    let mut member = Member::default();
    member.live(|n| {
        (!input.is_empty()).then(|| {
            usize::from(if n > 256 {
                input.u16()
            } else {
                input.u8().into()
            }) % n
        })
    });
    member.checked_tree();
});
