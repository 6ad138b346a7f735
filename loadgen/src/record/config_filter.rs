//! Hides the servers' client addresses when a client reads `/zookeeper/config` through the proxy.
//! Curator would otherwise connect to them at its next reconnect, and leave the recording.
//!
//! Line ends overwrite the addresses, so every frame keeps its length.

use falconer_wire::jute::{JuteReader, Malformed};
use falconer_wire::request::{Request, opcode};
use std::collections::VecDeque;

const CONFIG_PATH: &str = "/zookeeper/config";
/// The length of a getData of that path: xid, opcode, string and watch flag.
const CONFIG_REQUEST_BYTES: usize = 12 + CONFIG_PATH.len() + 1;
const CONFIG_RESPONSE_BYTES_MAX: usize = 1 << 20;
/// The length of a frame, and its xid or protocol version.
const HEAD_BYTES: usize = 8;
/// The length, the response header, and the length of the data.
const DATA_OFFSET: usize = 24;

/// Finds the frames in one direction of a connection.
#[derive(Default)]
struct FrameScanner {
    /// The head of the current frame, or as much of a selected frame as has arrived.
    held: Vec<u8>,
    /// The bytes of the current frame that are still to come, after its head.
    left: usize,
    is_selected: bool,
}

impl FrameScanner {
    /// Passes on all input. `select` gets the length and the xid of each frame. `emit` gets
    /// selected frames whole and with `true`, and the rest in pieces.
    fn scan(
        &mut self,
        mut input: &[u8],
        mut select: impl FnMut(usize, i32) -> bool,
        mut emit: impl FnMut(&[u8], bool),
    ) {
        while !input.is_empty() {
            let is_in_head = self.left == 0;
            let wanted = if is_in_head {
                HEAD_BYTES - self.held.len()
            } else {
                self.left
            };
            let (piece, rest) = input.split_at(wanted.min(input.len()));
            input = rest;
            if is_in_head {
                self.held.extend_from_slice(piece);
                let Ok((length, xid)) = head(&self.held) else {
                    return;
                };
                self.left = length.saturating_sub(4);
                self.is_selected = select(length, xid);
            } else if self.is_selected {
                self.left -= piece.len();
                self.held.extend_from_slice(piece);
            } else {
                self.left -= piece.len();
                emit(piece, false);
                continue;
            }
            if !self.is_selected || self.left == 0 {
                emit(&self.held, self.is_selected);
                self.held.clear();
            }
        }
    }
}

fn head(bytes: &[u8]) -> Result<(usize, i32), Malformed> {
    let mut fields = JuteReader::new(bytes);
    Ok((fields.i32()? as u32 as usize, fields.i32()?))
}

/// The state of one connection.
#[derive(Default)]
pub(super) struct ConfigFilter {
    /// Whether the handshake is ZooKeeper's. Other connections pass unchanged.
    is_zookeeper: Option<bool>,
    requests: FrameScanner,
    responses: FrameScanner,
    /// The xids of the unanswered reads of the configuration.
    xids: VecDeque<i32>,
}

impl ConfigFilter {
    pub(super) fn on_client_bytes(&mut self, bytes: &[u8]) {
        if self.is_zookeeper == Some(false) {
            return;
        }
        let select = |length, first_field| {
            let is_handshake = matches!((length, first_field), (44 | 45, 0));
            *self.is_zookeeper.get_or_insert(is_handshake) && length == CONFIG_REQUEST_BYTES
        };
        self.requests.scan(bytes, select, |frame, is_selected| {
            if is_selected {
                self.xids.extend(config_read_xid(frame));
            }
        });
    }

    /// Appends the bytes to forward.
    pub(super) fn on_server_bytes(&mut self, bytes: &[u8], out: &mut Vec<u8>) {
        if *self.is_zookeeper.get_or_insert(false) {
            let select = |length, xid| {
                let is_config = self.xids.pop_front_if(|oldest| *oldest == xid).is_some();
                is_config && length <= CONFIG_RESPONSE_BYTES_MAX
            };
            self.responses.scan(bytes, select, |piece, is_selected| {
                let start = out.len();
                out.extend_from_slice(piece);
                if is_selected {
                    hide_client_addresses(&mut out[start..]);
                }
            });
        } else {
            out.extend_from_slice(bytes);
        }
    }
}

fn config_read_xid(frame: &[u8]) -> Option<i32> {
    let mut fields = JuteReader::new(&frame[4..]);
    let xid = fields.i32().ok()?;
    let op = fields.i32().ok().filter(|op| *op == opcode::GET_DATA)?;
    let request = Request::decode(op, fields.rest()).ok()?;
    (request.path() == Some(CONFIG_PATH)).then_some(xid)
}

/// Overwrites each line of a getData response from its semicolon on.
fn hide_client_addresses(frame: &mut [u8]) {
    let Some((header, rest)) = frame.split_at_mut_checked(DATA_OFFSET) else {
        return;
    };
    let length = u32::from_be_bytes(*header.last_chunk().expect("it ends with the length"));
    let Some(data) = rest.get_mut(..length as usize) else {
        return;
    };
    for line in data.split_mut(|byte| *byte == b'\n') {
        if let Some(at) = line.iter().position(|byte| *byte == b';') {
            line[at..].fill(b'\n');
        }
    }
}
