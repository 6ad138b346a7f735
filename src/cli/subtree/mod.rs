//! Reads, compares and writes subtrees through a client session, for the commands that copy, list,
//! dump or mirror them.

pub(crate) mod acls;
pub(crate) mod archive;
pub(crate) mod clickhouse;
pub(crate) mod continuity;
pub(crate) mod default_acl;
mod identity;
pub(crate) mod parents;
pub(crate) mod transfer;
pub(crate) mod walk;
