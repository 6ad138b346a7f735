//! The extensions that a shard serves from its view: filtered lists, lists with Stats and data,
//! paged child lists, and checks outside a multi. A child's Stat, data and type are revealed only
//! to clients that may read the child.

use super::reads::{ReadContext, ReadResult};
use crate::cost;
use crate::keeper::stat_matches;
use crate::watch::WatchKind;
use falconer_tree::NodeRef;
use falconer_tree::owner::is_session;
use falconer_wire::code::Code;
use falconer_wire::extension::{ChildFilter, ChildrenPageRequest, ExtensionRequest};
use falconer_wire::jute;
use falconer_wire::limits::PAGE_BYTES_MAX;
use falconer_wire::record::Stat;
use falconer_wire::request::opcode;

/// The fields that a list includes for each child besides its name.
#[derive(Clone, Copy)]
struct ListColumns {
    stats: bool,
    data: bool,
}

impl ReadContext<'_> {
    /// Appends the response record of an extension. `watch`: whether to set the watch that the
    /// request asks for.
    pub(crate) fn extension(
        &mut self,
        extension: &ExtensionRequest<'_>,
        watch: bool,
        out: &mut Vec<u8>,
    ) -> ReadResult {
        let path = match extension {
            ExtensionRequest::FilteredList {
                path,
                filter: ChildFilter::All,
                ..
            } => {
                self.get_children(path, false, true, out)?;
                path
            }
            ExtensionRequest::FilteredList { path, filter, .. } => {
                self.list(path, *filter, None, out)?;
                path
            }
            ExtensionRequest::ListWithStatsAndData {
                path,
                filter,
                stats,
                data,
                ..
            } => {
                self.list(
                    path,
                    *filter,
                    Some(ListColumns {
                        stats: *stats,
                        data: *data,
                    }),
                    out,
                )?;
                path
            }
            ExtensionRequest::ChildrenPage(page) => {
                self.page(page, out)?;
                &page.path
            }
            ExtensionRequest::CheckNotExists { path, version } => {
                return self.check_not_exists(path, *version);
            }
            ExtensionRequest::TypedStat { path } => {
                typed_stat(self.readable(path)?).encode(out);
                return Ok(());
            }
            ExtensionRequest::CheckStat {
                path,
                version,
                stat,
            } => {
                let actual = self.readable(path)?.stat();
                let matches =
                    (*version == -1 || *version == actual.version) && stat_matches(&actual, stat);
                return if matches {
                    Ok(())
                } else {
                    Err(Code::BAD_VERSION)
                };
            }
            other => unreachable!("{other:?} is not served by a shard"),
        };
        if watch && extension.watches() {
            self.watches.add(path, self.conn, WatchKind::Child);
        }
        Ok(())
    }

    fn check_not_exists(&self, path: &str, version: i32) -> ReadResult {
        match self.readable(path) {
            Ok(node) if version == -1 || version == node.version() => Err(Code::NODE_EXISTS),
            Ok(_) | Err(Code::NO_NODE) => Ok(()),
            Err(code) => Err(code),
        }
    }

    /// Charges for examining more than the names of children, which counts against the size limit
    /// of a list.
    pub(crate) fn visit_children(&self, count: u64) -> ReadResult {
        self.add_work(count * cost::CHILD);
        if self.spent.get() as usize > self.bounds.list_bytes_max() {
            Err(Code::BAD_ARGUMENTS)
        } else {
            Ok(())
        }
    }

    /// Lists the children that pass the filter. If the list reveals more than names, one unreadable
    /// child fails the request.
    fn list(
        &self,
        path: &str,
        filter: ChildFilter,
        columns: Option<ListColumns>,
        out: &mut Vec<u8>,
    ) -> ReadResult {
        let node = self.readable(path)?;
        let ListColumns { stats, data } = columns.unwrap_or(ListColumns {
            stats: false,
            data: false,
        });
        let reveals_more = filter != ChildFilter::All || stats || data;
        let mut listed: Vec<NodeRef<'_>> = Vec::new();
        let mut bytes = 0;
        self.visit_children(node.num_children().into())?;
        self.check_size(0)?;
        for child in node.child_nodes() {
            // The child was looked up by its full path.
            self.add_work((path.len() + child.name().len()) as u64 / 1024 * cost::CHILD);
            if !matches_filter(filter, &child) {
                self.check_size(bytes)?;
                continue;
            }
            if reveals_more && !self.may_read(child) {
                return Err(Code::NO_AUTH);
            }
            bytes += 4
                + child.name().len()
                + if stats { 68 } else { 0 }
                + if data { 4 + child.data_bytes() } else { 0 };
            self.check_size(bytes)?;
            listed.push(child);
        }
        jute::write_i32(out, listed.len() as i32);
        for child in &listed {
            jute::write_string(out, child.name());
        }
        node.stat().encode(out);
        if columns.is_some() {
            jute::write_i32(out, if stats { listed.len() as i32 } else { 0 });
            for child in listed.iter().filter(|_| stats) {
                child.stat().encode(out);
            }
            jute::write_i32(out, if data { listed.len() as i32 } else { 0 });
            for child in listed.iter().filter(|_| data) {
                jute::write_buffer(out, child.data());
            }
        }
        Ok(())
    }

    /// Lists one page of children. The cost depends on the page size, not on the number of
    /// children.
    fn page(&self, page: &ChildrenPageRequest<'_>, out: &mut Vec<u8>) -> ReadResult {
        let (Ok(names_max), Ok(bytes_max)) = (
            usize::try_from(page.names_max),
            usize::try_from(page.bytes_max),
        ) else {
            return Err(Code::BAD_ARGUMENTS);
        };
        let names_max = if names_max == 0 {
            usize::MAX
        } else {
            names_max
        };
        let bytes_max = if bytes_max == 0 {
            PAGE_BYTES_MAX
        } else {
            bytes_max.min(PAGE_BYTES_MAX)
        };
        let node = self.readable(&page.path)?;
        let mark = out.len();
        jute::write_i32(out, 0);
        let mut count = 0;
        let mut more = false;
        for name in node.children_after(&page.after) {
            let bytes = out.len() - mark - 4;
            more = count == names_max || (count > 0 && bytes + 4 + name.len() > bytes_max);
            if more {
                break;
            }
            jute::write_string(out, name);
            count += 1;
        }
        out[mark..mark + 4].copy_from_slice(&(count as i32).to_be_bytes());
        self.add_work(cost::CHILD + count as u64 * cost::NAME);
        jute::write_bool(out, more);
        node.stat().encode(out);
        Ok(())
    }
}

/// Returns a Stat with the stored owner, which identifies containers and TTL nodes.
pub(super) fn typed_stat(node: NodeRef<'_>) -> Stat {
    let (stat, _, owner) = node.stat_with_internals();
    Stat {
        ephemeral_owner: owner,
        ..stat
    }
}

fn matches_filter(filter: ChildFilter, child: &NodeRef<'_>) -> bool {
    let ephemeral = || is_session(child.owner());
    match filter {
        ChildFilter::All => true,
        ChildFilter::Persistent => !ephemeral(),
        ChildFilter::Ephemeral => ephemeral(),
    }
}

/// Returns the result type within a multiRead. Keeper reports a filtered list as getChildren2,
/// which has the same record.
pub(crate) fn result_type_in_multi_read(extension: &ExtensionRequest<'_>) -> i32 {
    match extension {
        ExtensionRequest::FilteredList { .. } => opcode::GET_CHILDREN2,
        other => other.opcode(),
    }
}
