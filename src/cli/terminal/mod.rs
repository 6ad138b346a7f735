//! What several commands need to talk to their user, apart from the results in `output`.

pub(crate) mod ensemble_prompt;
pub(crate) mod input;
pub(crate) mod interrupt;
pub(crate) mod progress;
pub(crate) mod typed_flags;
pub(crate) mod welcome;
mod width;

pub(crate) use width::LineWidth;
