//! The threads that serve operators: four-letter commands (`handler`) and HTTP. `admin` formats
//! their responses.

pub(crate) mod handler;
mod health;
pub(crate) mod http;
mod open_files;
mod peer_query;
mod slow_requests;
