//! Fuzzes both sides of the peer handshake with a peer that lacks the secret. The handshake must
//! never succeed, and the bytes read and written must stay within `HANDSHAKE_BYTES_MAX`.
#![no_main]

use falconer_zab::peer::{HANDSHAKE_BYTES_MAX, PeerHandshake, PeerHello, PeerSecretKey};
use libfuzzer_sys::fuzz_target;

fn meet(mut handshake: PeerHandshake, mut said: &[u8], pieces: usize) {
    let mut out = Vec::new();
    let mut read = 0;
    while !said.is_empty() {
        let (next, rest) = said.split_at(handshake.wanted().min(pieces).min(said.len()));
        said = rest;
        read += next.len();
        match handshake.receive(next, &mut out) {
            Ok(None) => assert!(handshake.wanted() > 0),
            Ok(Some(_)) => panic!("the handshake succeeded without the secret"),
            Err(_) => break,
        }
    }
    assert!(read <= HANDSHAKE_BYTES_MAX && out.len() <= HANDSHAKE_BYTES_MAX);
}

fuzz_target!(|data: &[u8]| {
    let Some((pieces, said)) = data.split_first() else {
        return;
    };
    let me = PeerHello {
        server: 1,
        cluster: 7,
        has_history: true,
        run_id: 9,
        uses: 1,
        reads: falconer_wire::link_version::CURRENT,
    };
    let secret = PeerSecretKey::new(b"nobody in here knows it", None);
    let pieces = usize::from(*pieces).max(1);
    meet(
        PeerHandshake::listen(me, vec![2, 3], secret.clone(), [5; 32]),
        said,
        pieces,
    );
    meet(
        PeerHandshake::dial(
            PeerHello { server: 3, ..me },
            1,
            secret,
            [5; 32],
            &mut Vec::new(),
        ),
        said,
        pieces,
    );
});
