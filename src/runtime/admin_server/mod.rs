//! The threads that serve operators: four-letter commands (`handler`) and HTTP. `admin` formats
//! their responses.

pub(crate) mod handler;
pub(crate) mod http;
