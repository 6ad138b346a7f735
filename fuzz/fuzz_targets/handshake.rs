//! Fuzzes connection framing, both before the handshake (four-letter command, ConnectRequest or
//! garbage) and after it.
#![no_main]

use falconer_admin::fourletter;
use falconer_core::conn_id::ConnId;
use falconer_core::shard::bounds::ShardLimits;
use falconer_core::shard::conn::{ClientConn, ConnPhase, ConnectParams, InputFrame};
use falconer_wire::record::ConnectRequest;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    let mut conn = ClientConn::new(
        ConnId::new(0, 1),
        "127.0.0.1:9".parse().expect("an address"),
        [0; 16],
        0,
    );
    if let InputFrame::Whole(frame) =
        conn.frame(data, &ShardLimits::default(), fourletter::argument_bytes)
        && let Ok(request) = ConnectRequest::decode(frame)
    {
        ConnectParams::of(&request);
        let mut again = Vec::new();
        request.encode(&mut again);
        assert_eq!(ConnectRequest::decode(&again[4..]), Ok(request));
    }
    conn.phase = ConnPhase::Open;
    let mut rest = data;
    while let InputFrame::Whole(frame) =
        conn.frame(rest, &ShardLimits::default(), fourletter::argument_bytes)
    {
        rest = &rest[4 + frame.len()..];
    }
});
