//! This crate has no code, and nothing depends on it.
//!
//! Cargo merges the dependency features of the packages that a command selects. The tests enable
//! more features than the server, so `cargo test` would compile every crate of ours again after
//! `cargo run`. As a default member, this crate enables those features for both commands.
//!
//! `cargo install` and the builds of packages and images do not select it, so their programs have
//! no such feature. `.ci/run builds` reports a feature that is missing here.
