//! Wire and log formats: jute primitives, client records, requests, responses, transactions and
//! batches.
//!
//! This module only encodes and decodes buffers. It does no I/O and executes no requests.

pub mod acl_text;
pub mod aligned;
pub mod archived;
pub mod batch;
pub mod code;
pub mod create_mode;
pub mod data_format;
pub mod deadline;
pub mod feed;
mod framing;
pub mod jute;
pub mod keeper_framing;
pub mod limits;
pub mod link_version;
pub mod marks;
pub mod members;
pub mod operation;
pub mod path;
pub mod positions;
pub mod prefetch;
pub mod random;
pub mod raw_batch;
pub mod record;
pub mod request;
pub mod response;
pub mod shell;
pub mod subtree_page;
pub mod text;
pub mod txn;
pub mod zxid;

pub use request::extension;
