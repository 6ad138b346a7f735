//! Connections to other servers. Threads establish them (`links`), and the pipeline's event loop
//! then drives them (`driver`).

pub mod driver;
pub(crate) mod fingerprints;
pub mod links;
pub(crate) mod queries;
mod sealer;
pub(crate) mod send_thread;
