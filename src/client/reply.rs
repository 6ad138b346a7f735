//! Replies, and the decoding of their records.

use falconer_wire::code::Code;
use falconer_wire::jute::{JuteReader, Malformed};
use falconer_wire::record::Stat;
use std::borrow::Cow;

/// A request that is waiting for its reply.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PendingRequest {
    pub xid: i32,
    pub opcode: i32,
}

/// The reply to one request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ClientReply<'a> {
    pub to: PendingRequest,
    pub zxid: i64,
    /// 0 on success, otherwise a ZooKeeper error code, in which case `body` is empty.
    pub err: Code,
    /// The jute-encoded response record.
    pub body: &'a [u8],
}

impl<'a> ClientReply<'a> {
    /// Decodes the reply to exists, setData or setACL.
    pub fn stat(&self) -> Result<Stat, Malformed> {
        Stat::decode(&mut JuteReader::new(self.body))
    }

    /// Decodes the reply to getData.
    pub fn data_and_stat(&self) -> Result<(Option<&'a [u8]>, Stat), Malformed> {
        let mut reader = JuteReader::new(self.body);
        Ok((reader.buffer()?, Stat::decode(&mut reader)?))
    }

    /// Decodes the path in the reply to create, create2, createContainer, createTTL or sync.
    pub fn path(&self) -> Result<Cow<'a, str>, Malformed> {
        JuteReader::new(self.body).required()
    }

    /// Decodes the reply to create2, createContainer or createTTL.
    pub fn path_and_stat(&self) -> Result<(Cow<'a, str>, Stat), Malformed> {
        let mut reader = JuteReader::new(self.body);
        Ok((reader.required()?, Stat::decode(&mut reader)?))
    }

    /// Decodes the names in the reply to getChildren or getChildren2, in the server's order.
    pub fn children(&self) -> Result<Vec<Cow<'a, str>>, Malformed> {
        names(&mut JuteReader::new(self.body))
    }

    /// Decodes the reply to getChildren2.
    pub fn children_and_stat(&self) -> Result<(Vec<Cow<'a, str>>, Stat), Malformed> {
        let mut reader = JuteReader::new(self.body);
        Ok((names(&mut reader)?, Stat::decode(&mut reader)?))
    }

    /// Decodes a page of children: the sorted names, whether more follow, and the parent's `Stat`.
    pub fn children_page(&self) -> Result<(Vec<Cow<'a, str>>, bool, Stat), Malformed> {
        let mut reader = JuteReader::new(self.body);
        Ok((
            names(&mut reader)?,
            reader.bool()?,
            Stat::decode(&mut reader)?,
        ))
    }

    /// Whether the request succeeded.
    pub fn is_ok(&self) -> bool {
        self.err == Code::OK
    }
}

fn names<'a>(reader: &mut JuteReader<'a>) -> Result<Vec<Cow<'a, str>>, Malformed> {
    let count = reader.vector(4)?.unwrap_or(0);
    (0..count).map(|_| reader.required()).collect()
}
