//! The response to a subtree page request. `docs/internals/client-protocol.md` specifies it.

use crate::jute::{JuteReader, Malformed};
use crate::record::Stat;
use crate::request::AclList;
use std::borrow::Cow;

/// The byte before each entry of a page.
pub mod tag {
    /// Ends the last page.
    pub const END: u8 = 0;
    /// Ends any other page.
    pub const MORE: u8 = 1;
    pub const NODE: u8 = 2;
    pub const UNREADABLE: u8 = 3;
}

pub struct SubtreePage<'a> {
    pub zxid: i64,
    /// Parents first, and siblings in name order.
    pub nodes: Vec<PageNode<'a>>,
    pub is_last: bool,
}

pub struct PageNode<'a> {
    pub path: Cow<'a, str>,
    /// `None` if the client may not read the node. Its descendants are then omitted.
    pub contents: Option<PageContents<'a>>,
}

pub struct PageContents<'a> {
    pub data: Option<&'a [u8]>,
    pub acl: AclList<'a>,
    /// As in the response to a typed Stat request.
    pub stat: Stat,
}

impl<'a> SubtreePage<'a> {
    pub fn decode(record: &'a [u8]) -> Result<SubtreePage<'a>, Malformed> {
        let r = &mut JuteReader::new(record);
        let zxid = r.i64()?;
        let mut nodes = Vec::new();
        loop {
            let is_readable = match r.u8()? {
                tag::NODE => true,
                tag::UNREADABLE => false,
                end @ (tag::END | tag::MORE) => {
                    let is_last = end == tag::END;
                    return Ok(SubtreePage {
                        zxid,
                        nodes,
                        is_last,
                    });
                }
                _ => return Err(Malformed),
            };
            let path = r.required()?;
            let contents = is_readable.then(|| PageContents::decode(r)).transpose()?;
            nodes.push(PageNode { path, contents });
        }
    }
}

impl<'a> PageContents<'a> {
    fn decode(r: &mut JuteReader<'a>) -> Result<PageContents<'a>, Malformed> {
        Ok(PageContents {
            data: r.buffer()?,
            acl: AclList::read(r)?,
            stat: Stat::decode(r)?,
        })
    }
}
