//! Lower bounds for server cost, as two programs that use the server's I/O ring. `canned-server` returns a response of the correct
//! size for every request and stores nothing. `bare-log` makes blocks durable and serves no clients. A real server cannot be cheaper
//! than the first or faster than the second.

pub mod answers;
pub mod serving;
