//! Fuzzes the client's response decoding. The first byte selects the opcode, and the rest is
//! decoded both as one record and as a stream. A record that decodes must survive a round trip.
#![no_main]

use falconer_client::{ClientEvent, ClientSession, SessionTicket};
use falconer_wire::extension::opcode;
use falconer_wire::jute::JuteReader;
use falconer_wire::record::ConnectResponse;
use falconer_wire::request::Request;
use falconer_wire::response::{ReplyHeader, Response, WatchEvent};
use libfuzzer_sys::fuzz_target;

/// Maps a byte to an opcode. The four highest values stand for the extension opcodes whose
/// responses have a body.
fn opcode(byte: u8) -> i32 {
    match byte {
        252 => opcode::FILTERED_LIST,
        253 => opcode::CREATE_IF_NOT_EXISTS,
        254 => opcode::LIST_WITH_STATS_AND_DATA,
        255 => opcode::CHILDREN_PAGE,
        other => i32::from(other),
    }
}

fn record(op: i32, data: &[u8]) {
    let Ok(response) = Response::decode(op, &mut JuteReader::new(data)) else {
        return;
    };
    let mut once = Vec::new();
    let mut twice = Vec::new();
    response.encode(&mut once);
    Response::decode(op, &mut JuteReader::new(&once))
        .expect("an encoded response decodes")
        .encode(&mut twice);
    assert_eq!(once, twice);
}

fn stream(data: &[u8]) {
    let mut session = ClientSession::new(SessionTicket::default(), 5000);
    for _ in 0..4 {
        session.send(&Request::Ping);
        session.send(&Request::GetData {
            path: "/".into(),
            watch: true,
        });
    }
    for piece in data.chunks(7) {
        session.receive(piece);
        loop {
            match session.next_event() {
                Ok(Some(ClientEvent::Reply(reply))) => {
                    let _ = (
                        reply.stat(),
                        reply.data_and_stat(),
                        reply.path(),
                        reply.path_and_stat(),
                    );
                    let _ = (
                        reply.children(),
                        reply.children_and_stat(),
                        reply.children_page(),
                    );
                }
                Ok(Some(_)) => {}
                Ok(None) => break,
                Err(_) => return,
            }
        }
    }
}

fuzz_target!(|data: &[u8]| {
    let Some((op, data)) = data.split_first() else {
        return;
    };
    record(opcode(*op), data);
    let _ = ConnectResponse::decode(data);
    let mut reader = JuteReader::new(data);
    let _ = ReplyHeader::decode(&mut reader).and_then(|_| WatchEvent::decode(&mut reader));
    stream(data);
});
