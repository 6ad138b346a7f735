//! The load generator's node names and data, exported so that a mock server without a tree can
//! produce valid responses. The rest of the load generator is private to the binary.

#![forbid(unsafe_code)]

pub mod content;
