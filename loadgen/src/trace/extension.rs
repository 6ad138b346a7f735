//! The operations of ClickHouse Keeper in a trace.
//!
//! A trace describes each one by the standard operation with the same effect and result. A replay
//! sends the extension to a server that announces it, and the standard operation to any other.

use super::Form;
use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Extension {
    /// `filter` is 0 for all children, 1 for the persistent and 2 for the ephemeral ones.
    FilteredList {
        filter: u8,
    },
    ListWithData {
        filter: u8,
        stats: bool,
        data: bool,
    },
    ExistsInMulti,
    CheckNotExists,
    CreateIfNotExists,
    CheckStat,
    TryRemove,
    RemoveRecursive,
    /// A descendant that the following `RemoveRecursive` deleted. It is not sent with that.
    RemovedDescendant,
}

impl Extension {
    pub(super) fn is_allowed_in(self, form: Form) -> bool {
        match self {
            Extension::FilteredList { .. } | Extension::ListWithData { .. } => {
                matches!(form, Form::Single | Form::MultiRead)
            }
            Extension::ExistsInMulti => form == Form::MultiRead,
            Extension::RemovedDescendant => form == Form::Multi,
            _ => matches!(form, Form::Single | Form::Multi),
        }
    }

    /// Returns the position of the flag that announces it.
    fn feature(self) -> u32 {
        match self {
            Extension::FilteredList { .. } => 0,
            Extension::ExistsInMulti => 1,
            Extension::CheckNotExists => 2,
            Extension::CreateIfNotExists => 3,
            Extension::RemoveRecursive | Extension::RemovedDescendant => 4,
            Extension::CheckStat => 6,
            Extension::TryRemove => 9,
            Extension::ListWithData { .. } => 10,
        }
    }
}

/// The extensions that a server announces. The default is none, as for ZooKeeper.
#[derive(Clone, Copy, Default)]
pub(crate) struct KeeperFeatures(u16);

impl KeeperFeatures {
    pub(crate) const PATH: &str = "/keeper/feature_flags";

    /// `data` is that of the node at [`KeeperFeatures::PATH`].
    pub(crate) fn new(data: &[u8]) -> KeeperFeatures {
        let byte = |index| data.get(index).copied().unwrap_or(0);
        KeeperFeatures(u16::from_be_bytes([byte(0), byte(1)]))
    }

    pub(crate) fn has(self, extension: Extension) -> bool {
        self.has_flag(extension.feature())
    }

    /// Returns whether a multiRead sets watches, for a session that has read the flags.
    pub(crate) fn has_multi_watches(self) -> bool {
        self.has_flag(5)
    }

    fn has_flag(self, position: u32) -> bool {
        self.0 & (0x8000 >> position) != 0
    }
}
