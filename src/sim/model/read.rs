//! Reads of the reference model at a given zxid. Watches are modelled by the checker.

use super::access::{self, permits};
use super::{Model, ModelNodeVersion, ModelRequestContext, set_at};
use crate::request::{SimRequest, write_multi_header};
use falconer_wire::code::Code;
use falconer_wire::jute::{write_buffer, write_i32, write_string};
use falconer_wire::zxid::Zxid;
use std::collections::BTreeSet;
use std::ops::Bound;
use std::rc::Rc;

impl Model {
    /// Returns the response body of a read served at `zxid`.
    pub fn read(
        &self,
        zxid: Zxid,
        requester: ModelRequestContext<'_>,
        request: &SimRequest,
    ) -> Result<Vec<u8>, Code> {
        let mut out = Vec::new();
        self.answer(zxid, requester, request, &mut out)?;
        Ok(out)
    }

    fn answer(
        &self,
        zxid: Zxid,
        requester: ModelRequestContext<'_>,
        request: &SimRequest,
        out: &mut Vec<u8>,
    ) -> Result<(), Code> {
        match request {
            SimRequest::Exists { path, .. } if path.contains('\0') => {
                return Err(Code::BAD_ARGUMENTS);
            }
            SimRequest::Exists { path, .. } => {
                self.readable(zxid, requester, path)?.stat.encode(out)
            }
            SimRequest::GetData { path, .. } => {
                let node = self.readable(zxid, requester, path)?;
                write_buffer(out, node.data.as_deref());
                node.stat.encode(out);
            }
            SimRequest::GetChildren { path, .. } => {
                self.readable(zxid, requester, path)?;
                self.write_children(zxid, path, out);
            }
            SimRequest::GetChildren2 { path, .. } => {
                let node = self.readable(zxid, requester, path)?;
                self.write_children(zxid, path, out);
                node.stat.encode(out);
            }
            SimRequest::GetAcl { path } => return self.acl(zxid, requester, path, out),
            SimRequest::MultiRead(requests) => {
                for request in requests {
                    let mut record = Vec::new();
                    match self.answer(zxid, requester, request, &mut record) {
                        Ok(()) => write_multi_header(out, request.opcode(), false, 0),
                        Err(refused) => {
                            write_multi_header(out, -1, false, refused.0);
                            write_i32(out, refused.0);
                        }
                    }
                    out.extend_from_slice(&record);
                }
                write_multi_header(out, -1, true, -1);
            }
            SimRequest::GetEphemerals { prefix } => {
                self.ephemerals(zxid, requester.session, prefix, out)
            }
            SimRequest::GetAllChildrenNumber { path } => {
                self.readable(zxid, requester, path)?;
                // The root counts as a descendant of the empty path.
                write_i32(
                    out,
                    self.below(zxid, rooted(path)) as i32 + i32::from(path.is_empty()),
                );
            }
            SimRequest::WhoAmI => {
                write_i32(out, requester.ids.len() as i32);
                for id in requester.ids {
                    write_string(out, &id.scheme);
                    write_string(
                        out,
                        if id.scheme == "digest" {
                            id.id.split(':').next().unwrap_or("")
                        } else {
                            &id.id
                        },
                    );
                }
            }
            other => unreachable!("{other:?} is not a read"),
        }
        Ok(())
    }

    fn readable(
        &self,
        zxid: Zxid,
        requester: ModelRequestContext<'_>,
        path: &str,
    ) -> Result<&ModelNodeVersion, Code> {
        let node = self.at(rooted(path), zxid).ok_or(Code::NO_NODE)?;
        if permits(&node.acl, requester.ids, access::READ) {
            Ok(node)
        } else {
            Err(Code::NO_AUTH)
        }
    }

    fn write_children(&self, zxid: Zxid, path: &str, out: &mut Vec<u8>) {
        let node = self.nodes.get(rooted(path)).expect("checked by the caller");
        let write = |names: &BTreeSet<Rc<str>>, out: &mut Vec<u8>| {
            write_i32(out, names.len() as i32);
            for name in names {
                write_string(out, name);
            }
        };
        match node.child_log.back() {
            Some((last, ..)) if *last > zxid => {
                write(&set_at(&node.children, &node.child_log, zxid), out)
            }
            _ => write(&node.children, out),
        }
    }

    fn acl(
        &self,
        zxid: Zxid,
        requester: ModelRequestContext<'_>,
        path: &str,
        out: &mut Vec<u8>,
    ) -> Result<(), Code> {
        let node = self.at(rooted(path), zxid).ok_or(Code::NO_NODE)?;
        if !permits(&node.acl, requester.ids, access::READ | access::ADMIN) {
            return Err(Code::NO_AUTH);
        }
        let administers = permits(&node.acl, requester.ids, access::ADMIN);
        write_i32(out, node.acl.len() as i32);
        for entry in node.acl.iter() {
            write_i32(out, entry.perms);
            write_string(out, &entry.scheme);
            write_string(out, &access::shown(entry, administers));
        }
        node.stat.encode(out);
        Ok(())
    }

    fn ephemerals(&self, zxid: Zxid, session: i64, prefix: &str, out: &mut Vec<u8>) {
        let owned = self
            .sessions
            .get(&session)
            .map_or(BTreeSet::new(), |s| set_at(&s.ephemerals, &s.log, zxid));
        // Java trims all characters up to U+0020. The root matches everything.
        let all = matches!(prefix.trim_matches(|c| c <= ' '), "" | "/");
        let prefix = if all { "" } else { prefix };
        let named: Vec<_> = owned
            .iter()
            .filter(|path| path.starts_with(prefix))
            .collect();
        write_i32(out, named.len() as i32);
        for path in &named {
            write_string(out, path);
        }
    }

    /// Returns the number of descendants of `path`.
    fn below(&self, zxid: Zxid, path: &str) -> usize {
        let prefix = if path == "/" {
            "/".to_string()
        } else {
            format!("{path}/")
        };
        let after: (Bound<&str>, Bound<&str>) = (Bound::Excluded(&prefix), Bound::Unbounded);
        let inside = self
            .nodes
            .range::<str, _>(after)
            .take_while(|(path, _)| path.starts_with(&prefix));
        inside
            .filter(|(path, _)| self.at(path, zxid).is_some())
            .count()
    }
}

/// Maps the empty path to the root, as reads do.
fn rooted(path: &str) -> &str {
    if path.is_empty() { "/" } else { path }
}
