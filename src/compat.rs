//! The public paths of release 0.1.0, mapped to the workspace crates. Each module re-exports its successor, and adds an alias for
//! every item that was renamed or moved. `tests/public_paths.rs` fails to compile if a released path is missing.

pub use falconer_auth::tls;
pub use falconer_cli as cli;
pub use falconer_client as client;
pub use falconer_core::log;
pub use falconer_core::peer;
pub use falconer_core::pipeline as server;
pub use falconer_core::timing;
pub use falconer_core::tree;
pub use falconer_core::watch;
pub use falconer_core::zab;
pub use falconer_core::zookeeper;
pub use falconer_runtime::config;
pub use falconer_runtime::logging;
pub use falconer_runtime::survey;
pub use falconer_wire as wire;
pub use falconer_wire::limits;
pub use falconer_wire::mark;
pub use falconer_wire::marks;
pub use falconer_wire::members;
pub use falconer_wire::mutant;

pub mod pipeline {
    pub use falconer_auth::digest;
    pub use falconer_auth::kerberos;
    pub use falconer_auth::principals;
    pub use falconer_auth::sasl;
    pub use falconer_core::acl::identities;
    pub use falconer_core::acl::schemes;
    pub use falconer_core::cost as work;
    pub use falconer_core::handoff::committed;
    pub use falconer_core::prepare;
    pub use falconer_core::prepare::overlay;
    pub use falconer_core::prepare::quota;
    pub use falconer_core::sequencer as node;
    pub use falconer_core::sequencer::deadlines;
    pub use falconer_core::shard as replica;
    pub use falconer_core::shard::bounds;
    pub use falconer_core::shard::conn;
    pub use falconer_core::shard::guesses;
    pub use falconer_core::shard::meter;
    pub use falconer_core::shard::rates;
    pub use falconer_core::shard::reads;
    pub use falconer_core::shard::sampler;
    pub use falconer_core::zk_learners as learners;
    pub mod auth {
        #[doc(hidden)]
        pub use falconer_auth::digest::same_secret;
        pub use falconer_core::acl::*;
    }
    pub mod message {
        #[doc(hidden)]
        pub use falconer_core::conn_id::ConnId;
        pub use falconer_core::handoff::message::*;
    }
}

pub mod admin {
    #[doc(hidden)]
    pub use falconer_core::timing::Log;
    pub use falconer_runtime::admin::*;
}

pub mod runtime {
    pub use falconer_auth::gssapi;
    pub use falconer_runtime::os::files;
    pub use falconer_runtime::*;
}

pub mod sim {
    pub use falconer_core::testing::disk;
    pub use falconer_core::testing::random;
    pub use falconer_sim::*;
}
