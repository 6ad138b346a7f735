//! Fuzzes a connection with ClickHouse Keeper's framing. The first byte selects the handshake
//! options and how the rest is sent: as it is, as the content of a valid block, or as LZ4 data
//! under a valid checksum.
#![no_main]

use falconer_fuzz::server;
use falconer_wire::record::ConnectRequest;
use falconer_wire::request::Request;
use libfuzzer_sys::fuzz_target;

fn block(lz4: &[u8], plain_bytes: usize) -> Vec<u8> {
    let rest = [
        &[0x82][..],
        &(9 + lz4.len() as u32).to_le_bytes(),
        &(plain_bytes as u32).to_le_bytes(),
        lz4,
    ]
    .concat();
    [
        &cityhash_rs::cityhash_102_128(&rest)
            .rotate_right(64)
            .to_le_bytes()[..],
        &rest,
    ]
    .concat()
}

fuzz_target!(|data: &[u8]| {
    let [mode, size, input @ ..] = data else {
        return;
    };
    let options = &[mode & 1, mode >> 1 & 1][..usize::from(mode >> 2 & 3) % 3];
    let (protocol_version, mut stream) = (10 + options.len() as i32, Vec::new());
    ConnectRequest {
        protocol_version,
        last_zxid_seen: 0,
        timeout_ms: 0,
        session: 0,
        password: &[0; 16],
        read_only: Some(false),
    }
    .encode(&mut stream);
    stream.splice(8..8, options.iter().copied());
    stream.extend(match mode >> 4 & 3 {
        0 => input.to_vec(),
        1 => block(input, usize::from(*size)),
        _ => block(&lz4_flex::block::compress(input), input.len()),
    });

    let mut solo = server::start(1, false);
    let (client, other) = (
        solo.accept(0, [1; 16]),
        server::session(&mut solo, 0, [2; 16]),
    );
    for part in stream.chunks(1 + usize::from(*size)) {
        solo.receive(client, part);
        solo.settle();
        server::check_bounds(&mut solo);
    }
    assert_eq!(
        solo.take_received(client)[4..8],
        protocol_version.to_be_bytes()
    );
    solo.send(other, 1, &Request::Ping);
    solo.settle();
    assert!(
        !solo.take_received(other).is_empty(),
        "other clients are served"
    );
});
