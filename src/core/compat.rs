//! Methods under the names that they had in release 0.1.0.

use crate::pipeline::{Pipeline, ShardMessage};

impl Pipeline {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `next_shard_message`")]
    pub fn tiding(&self) -> Option<&ShardMessage> {
        self.next_shard_message()
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `pop_shard_message`")]
    pub fn told(&mut self) {
        self.pop_shard_message();
    }
}
