//! No input may cost much more than its own size and that of its response, unless the cost was
//! charged to a budget first.
//!
//! `requests` covers the client protocol on the real state machines, and `inputs` covers handshakes
//! and configuration files. Both take their entry points from the code, and fail for one without a
//! case. `tests/interop/resources/test_amplification.py` covers the HTTP routes and four-letter
//! commands, which need a running server.

mod inputs;
mod meter;
mod requests;
mod world;
