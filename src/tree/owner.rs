//! ZooKeeper's encoding of a node's owner field. The older TTL encoding of ZooKeeper 3.5.3 is not
//! supported.

/// The owner field of a container.
pub const CONTAINER: i64 = i64::MIN;
/// The largest TTL, about 34.8 years.
pub const TTL_MS_MAX: i64 = 0xff_ffff_ffff;
const TTL_MARK: i64 = 0xff00_0000_0000_0000_u64 as i64;

/// The decoded owner field, which determines a node's lifetime.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NodeOwner {
    /// A persistent node.
    None,
    /// An ephemeral node of this session.
    Session(i64),
    /// A container, deleted after its last child.
    Container,
    /// A TTL node, deleted when it has no children and has not been modified for this many
    /// milliseconds.
    Ttl(i64),
}

impl NodeOwner {
    /// Decodes the raw field. An extended type with an unknown feature number is treated as a
    /// session, as in ZooKeeper.
    pub fn of(raw: i64) -> NodeOwner {
        match raw {
            0 => NodeOwner::None,
            CONTAINER => NodeOwner::Container,
            _ if raw & !TTL_MS_MAX == TTL_MARK => NodeOwner::Ttl(raw & TTL_MS_MAX),
            _ => NodeOwner::Session(raw),
        }
    }

    /// Returns whether the node is ephemeral.
    #[inline]
    pub fn is_session(self) -> bool {
        matches!(self, NodeOwner::Session(_))
    }

    /// Encodes the raw field. A TTL must be between 1 and [`TTL_MS_MAX`].
    pub fn raw(self) -> i64 {
        match self {
            NodeOwner::None => 0,
            NodeOwner::Session(id) => id,
            NodeOwner::Container => CONTAINER,
            NodeOwner::Ttl(ttl_ms) => TTL_MARK | ttl_ms,
        }
    }
}

/// Returns whether the raw owner field names a session.
#[inline]
pub fn is_session(raw: i64) -> bool {
    NodeOwner::of(raw).is_session()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn owners_read_back() {
        for owner in [
            NodeOwner::None,
            NodeOwner::Session(0x0100_0000_0000_0001),
            NodeOwner::Session(-5),
            NodeOwner::Container,
            NodeOwner::Ttl(1),
            NodeOwner::Ttl(TTL_MS_MAX),
        ] {
            assert_eq!(NodeOwner::of(owner.raw()), owner);
        }
        assert_eq!(NodeOwner::Ttl(1000).raw() as u64, 0xff00_0000_0000_03e8);
    }
}
