//! ZooKeeper's `CreateMode`, whose numeric values appear only in requests.
//!
//! Decoding preserves unknown values. The code that validates the request rejects them, and decides
//! which modes each opcode allows.

/// The kind of node that a create request asks for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CreateMode {
    Persistent,
    Ephemeral,
    PersistentSequential,
    EphemeralSequential,
    Container,
    Ttl,
    TtlSequential,
    Unknown(i32),
}

impl CreateMode {
    /// Returns whether the node is deleted when its session ends.
    pub fn is_ephemeral(self) -> bool {
        matches!(
            self,
            CreateMode::Ephemeral | CreateMode::EphemeralSequential
        )
    }

    /// Returns whether a sequence number is appended to the node's name.
    pub fn is_sequential(self) -> bool {
        matches!(
            self,
            CreateMode::PersistentSequential
                | CreateMode::EphemeralSequential
                | CreateMode::TtlSequential
        )
    }

    /// Returns whether the node expires after a period without modification.
    pub fn has_ttl(self) -> bool {
        matches!(self, CreateMode::Ttl | CreateMode::TtlSequential)
    }
}

impl From<i32> for CreateMode {
    fn from(number: i32) -> CreateMode {
        match number {
            0 => CreateMode::Persistent,
            1 => CreateMode::Ephemeral,
            2 => CreateMode::PersistentSequential,
            3 => CreateMode::EphemeralSequential,
            4 => CreateMode::Container,
            5 => CreateMode::Ttl,
            6 => CreateMode::TtlSequential,
            other => CreateMode::Unknown(other),
        }
    }
}

impl From<CreateMode> for i32 {
    fn from(mode: CreateMode) -> i32 {
        match mode {
            CreateMode::Persistent => 0,
            CreateMode::Ephemeral => 1,
            CreateMode::PersistentSequential => 2,
            CreateMode::EphemeralSequential => 3,
            CreateMode::Container => 4,
            CreateMode::Ttl => 5,
            CreateMode::TtlSequential => 6,
            CreateMode::Unknown(number) => number,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_mode_number_round_trips() {
        assert!((-2..10).all(|number| i32::from(CreateMode::from(number)) == number));
        let which = |is: fn(CreateMode) -> bool| {
            (-2..10)
                .filter(|number| is(CreateMode::from(*number)))
                .collect::<Vec<_>>()
        };
        assert_eq!(which(CreateMode::is_ephemeral), [1, 3]);
        assert_eq!(which(CreateMode::is_sequential), [2, 3, 6]);
        assert_eq!(which(CreateMode::has_ttl), [5, 6]);
    }
}
