//! Falconer, a coordination server that speaks the ZooKeeper client protocol.
//!
//! This crate only re-exports the workspace crates under stable paths. `docs/architecture.md` describes the design.
//!
//! | Crate | Contents | Depends on |
//! |---|---|---|
//! | [`falconer_wire`] | Client protocol and log record formats, limits, membership lists | |
//! | [`falconer_auth`] | TLS, SASL, Kerberos, password digests | |
//! | [`falconer_client`] | Sans-I/O client session | wire |
//! | [`falconer_core`] | Deterministic state machines: shard, sequencer, tree, log, ZAB | wire, auth |
//! | [`falconer_runtime`] | Event loops, configuration, HTTP, metrics, logging | core, client |
//! | [`falconer_cli`] | Commands | runtime |
//! | [`falconer_sim`] | Deterministic simulator | core |

mod compat;

pub use compat::*;
