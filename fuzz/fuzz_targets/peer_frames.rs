//! Fuzzes peer framing with arbitrary fragmentation. Raw input must yield no frame, and the same
//! input with valid MACs must be received unchanged. Every message that decodes must survive a
//! round trip.
#![no_main]

use falconer_core::sequencer::PeerMessage;
use falconer_zab::message::Encode;
use falconer_zab::peer::{
    FrameReceiver, PeerFrame, PeerHandshake, PeerHello, PeerSecretKey, SessionKeys, frame_around,
};
use libfuzzer_sys::fuzz_target;

/// Performs a handshake and returns the session keys of the dialler and the listener.
fn session() -> (SessionKeys, SessionKeys) {
    let us = |server| PeerHello {
        server,
        cluster: 7,
        has_history: true,
        run_id: 9,
        uses: 1,
        reads: falconer_wire::link_version::CURRENT,
    };
    let mut heard = vec![Vec::new()];
    let mut dials = PeerHandshake::dial(us(2), 1, PeerSecretKey::none(), [1; 32], &mut heard[0]);
    let mut listens = PeerHandshake::listen(us(1), vec![2], PeerSecretKey::none(), [2; 32]);
    let mut keys = Vec::new();
    for step in 0..4 {
        let side = if step % 2 == 0 {
            &mut listens
        } else {
            &mut dials
        };
        let mut out = Vec::new();
        let mut said = heard.pop().expect("the other side has sent its message");
        while !said.is_empty() {
            let rest = said.split_off(side.wanted().min(said.len()));
            keys.extend(
                side.receive(&said, &mut out)
                    .expect("the handshake succeeds")
                    .map(|established| established.keys),
            );
            said = rest;
        }
        heard.push(out);
    }
    let dialled = keys.pop().expect("both sides complete the handshake");
    (
        dialled,
        keys.pop().expect("both sides complete the handshake"),
    )
}

/// Feeds `bytes` to a receiver, `piece` bytes at a time, and returns the frames received before the
/// end or the first error.
fn read(mut bytes: &[u8], piece: usize) -> Vec<PeerFrame> {
    let mut receiver = FrameReceiver::new(session().1.receive);
    while !bytes.is_empty() {
        let mut room = receiver.room();
        let mut filled = 0;
        for part in room.parts_mut() {
            let count = part.len().min(piece - filled).min(bytes.len());
            part[..count].copy_from_slice(&bytes[..count]);
            bytes = &bytes[count..];
            filled += count;
        }
        assert!(filled > 0, "the receiver must always offer buffer space");
        if receiver.filled(room, filled).is_err() {
            break;
        }
    }
    std::iter::from_fn(|| receiver.next_frame()).collect()
}

fuzz_target!(|data: &[u8]| {
    let Some((&[piece, fields, batch], bytes)) = data.split_first_chunk::<3>() else {
        return;
    };
    let piece = usize::from(piece) + 1;
    assert!(
        read(bytes, piece).is_empty(),
        "a frame without a valid MAC was accepted"
    );
    let mut keys = session().0;
    let (mut sealed, mut sent, mut rest) = (Vec::new(), Vec::new(), bytes);
    while !rest.is_empty() {
        let fields = rest
            .split_off(..(usize::from(fields) + 1).min(rest.len()))
            .expect("the range is in bounds");
        let batch = rest
            .split_off(..usize::from(batch).min(rest.len()))
            .expect("the range is in bounds");
        let head = [&((fields.len() + batch.len()) as u32).to_le_bytes(), fields].concat();
        let (before, mac) = frame_around(&mut keys.send, &head, batch);
        sealed.extend([&before, &head[..], batch, &mac].concat());
        sent.push((fields, batch));
    }
    let frames = read(&sealed, piece);
    assert_eq!(frames.len(), sent.len());
    for (PeerFrame { fields, batch }, (sent_fields, sent_batch)) in frames.into_iter().zip(sent) {
        assert!(
            fields == sent_fields
                && batch.as_ref().map_or(&[][..], |batch| batch.bytes()) == sent_batch
        );
        let Ok(message) = PeerMessage::decode(&fields, batch) else {
            continue;
        };
        let mut again = Vec::new();
        message.encode(&mut again);
        assert_eq!(
            PeerMessage::decode(&again[4..], None).as_ref(),
            Ok(&message)
        );
    }
});
