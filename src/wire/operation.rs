//! Request categories for metrics and reports. Equivalent opcodes share a category.

use crate::request::extension::opcode as more;
use crate::request::keeper::LIST_RECURSIVE;
use crate::request::opcode;

/// A request category.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Operation {
    Create,
    Delete,
    SetData,
    SetAcl,
    Multi,
    Sync,
    /// A session is created or moves to this server.
    OpenSession,
    CloseSession,
    Exists,
    GetData,
    GetAcl,
    GetChildren,
    MultiRead,
    /// Watches are added, checked, removed or restored after a reconnect.
    Watches,
    Ping,
    Other,
}

/// Lookup table for the low opcodes, which cover nearly all traffic.
const SMALL: [Operation; 32] = {
    let mut small = [Operation::Other; 32];
    let mut op = 0;
    while op < small.len() {
        small[op] = Operation::of_any(op as i32);
        op += 1;
    }
    small
};

impl Operation {
    /// All categories, indexed by discriminant. Those that wait for a transaction or a leader come
    /// first.
    pub const ALL: [Operation; 16] = [
        Operation::Create,
        Operation::Delete,
        Operation::SetData,
        Operation::SetAcl,
        Operation::Multi,
        Operation::Sync,
        Operation::OpenSession,
        Operation::CloseSession,
        Operation::Exists,
        Operation::GetData,
        Operation::GetAcl,
        Operation::GetChildren,
        Operation::MultiRead,
        Operation::Watches,
        Operation::Ping,
        Operation::Other,
    ];

    #[inline]
    pub fn of(op: i32) -> Operation {
        SMALL
            .get(op as usize)
            .copied()
            .unwrap_or_else(|| Operation::of_any(op))
    }

    const fn of_any(op: i32) -> Operation {
        match op {
            opcode::CREATE
            | opcode::CREATE2
            | opcode::CREATE_CONTAINER
            | opcode::CREATE_TTL
            | more::CREATE_IF_NOT_EXISTS => Operation::Create,
            opcode::DELETE | more::REMOVE_RECURSIVE | more::TRY_REMOVE => Operation::Delete,
            opcode::SET_DATA => Operation::SetData,
            opcode::SET_ACL => Operation::SetAcl,
            opcode::MULTI => Operation::Multi,
            opcode::SYNC => Operation::Sync,
            -10 | -12 => Operation::OpenSession,
            opcode::CLOSE_SESSION => Operation::CloseSession,
            opcode::EXISTS => Operation::Exists,
            opcode::GET_DATA => Operation::GetData,
            opcode::GET_ACL => Operation::GetAcl,
            opcode::GET_CHILDREN
            | opcode::GET_CHILDREN2
            | more::FILTERED_LIST
            | more::LIST_WITH_STATS_AND_DATA
            | LIST_RECURSIVE
            | more::CHILDREN_PAGE
            | more::SUBTREE_PAGE => Operation::GetChildren,
            opcode::MULTI_READ => Operation::MultiRead,
            opcode::ADD_WATCH
            | opcode::CHECK_WATCHES
            | opcode::REMOVE_WATCHES
            | opcode::SET_WATCHES
            | opcode::SET_WATCHES2 => Operation::Watches,
            opcode::PING => Operation::Ping,
            _ => Operation::Other,
        }
    }

    /// Returns the name used in ZooKeeper's `op_count_...` metrics.
    pub fn name(self) -> &'static str {
        match self {
            Operation::Create => "create",
            Operation::Delete => "delete",
            Operation::SetData => "set_data",
            Operation::SetAcl => "set_acl",
            Operation::Multi => "multi",
            Operation::Sync => "sync",
            Operation::OpenSession => "create_session",
            Operation::CloseSession => "close_session",
            Operation::Exists => "exists",
            Operation::GetData => "get_data",
            Operation::GetAcl => "get_acl",
            Operation::GetChildren => "get_children",
            Operation::MultiRead => "multi_read",
            Operation::Watches => "watches",
            Operation::Ping => "ping",
            Operation::Other => "other",
        }
    }

    /// Returns whether the request waits for a transaction or a leader.
    pub fn is_write(self) -> bool {
        self <= Operation::CloseSession
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_operation_has_its_index_and_a_unique_name() {
        for (number, operation) in Operation::ALL.into_iter().enumerate() {
            assert_eq!(operation as usize, number);
            assert_eq!(
                Operation::ALL
                    .iter()
                    .filter(|other| other.name() == operation.name())
                    .count(),
                1
            );
        }
        assert!(
            Operation::of(opcode::CLOSE_SESSION).is_write()
                && !Operation::of(opcode::EXISTS).is_write()
        );
    }
}
