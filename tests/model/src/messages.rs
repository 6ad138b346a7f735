//! All peer messages that the search has met, in their wire encoding.

use falconer_zab::message::{Decode, Encode, ZabMessage};
use rustc_hash::FxHashMap;

/// The name of every pre-vote round but the current one.
pub const OLD_ROUND: u64 = 2;

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Message(u32);

#[derive(Default)]
pub struct Messages {
    frames: Vec<Vec<u8>>,
    by_frame: FxHashMap<Vec<u8>, Message>,
}

impl Messages {
    pub fn add(&mut self, message: &ZabMessage<'_>) -> Message {
        let mut frame = Vec::new();
        message.encode(&mut frame);
        *self.by_frame.entry(frame).or_insert_with_key(|frame| {
            self.frames.push(frame.clone());
            Message(self.frames.len() as u32 - 1)
        })
    }

    pub fn get(&self, message: Message) -> ZabMessage<'_> {
        ZabMessage::decode(&self.frames[message.0 as usize][4..])
            .expect("servers send valid messages")
    }

    /// Returns `message` as it reads once its sender, or else its receiver, has started another
    /// pre-vote round.
    pub fn outdate(&mut self, message: Message, of_sender: bool) -> Message {
        let outdated = match self.get(message) {
            ZabMessage::PreVote {
                last,
                members,
                ended,
                ..
            } if of_sender => ZabMessage::PreVote {
                round: OLD_ROUND,
                last,
                members,
                ended,
            },
            ZabMessage::PreVoteReply {
                granted,
                member,
                bootstraps,
                cluster,
                promised,
                last,
                ..
            } if !of_sender => ZabMessage::PreVoteReply {
                round: OLD_ROUND,
                granted,
                member,
                bootstraps,
                cluster,
                promised,
                last,
            },
            _ => return message,
        };
        self.add(&outdated)
    }
}
