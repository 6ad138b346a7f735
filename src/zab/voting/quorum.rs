//! Quorum rules: majorities, weights and groups, as in ZooKeeper's `group.N` and `weight.N`. A
//! quorum is more than half of the weight in more than half of the groups with non-zero weight.

use smallvec::SmallVec;

/// A server that votes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Voter {
    pub server: u16,
    /// A voter with weight 0 never affects a quorum.
    pub weight: u64,
    /// The voter's group. If no groups are configured, all voters are in the same one.
    pub group: u64,
}

/// The servers of an ensemble.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Ensemble {
    voters: Vec<Voter>,
    observers: Vec<u16>,
    /// Id and total weight of each group with non-zero weight.
    groups: Vec<(u64, u64)>,
}

impl Ensemble {
    /// Creates an ensemble. Each server must appear once, and at least one voter must have a
    /// non-zero weight.
    pub fn new(mut voters: Vec<Voter>, mut observers: Vec<u16>) -> Ensemble {
        voters.sort_unstable_by_key(|v| v.server);
        observers.sort_unstable();
        let mut groups: Vec<(u64, u64)> = Vec::new();
        for voter in voters.iter().filter(|v| v.weight > 0) {
            match groups.iter_mut().find(|(group, _)| *group == voter.group) {
                Some((_, weight)) => *weight += voter.weight,
                None => groups.push((voter.group, voter.weight)),
            }
        }
        assert!(!groups.is_empty(), "an ensemble has a voter with weight");
        Ensemble {
            voters,
            observers,
            groups,
        }
    }

    /// Creates an ensemble whose voters have equal weight.
    pub fn majority(
        voters: impl IntoIterator<Item = u16>,
        observers: impl IntoIterator<Item = u16>,
    ) -> Ensemble {
        let voters = voters
            .into_iter()
            .map(|server| Voter {
                server,
                weight: 1,
                group: 0,
            })
            .collect();
        Ensemble::new(voters, observers.into_iter().collect())
    }

    /// Creates an ensemble of one server.
    pub fn alone(server: u16) -> Ensemble {
        Ensemble::majority([server], [])
    }

    pub fn voters(&self) -> impl Iterator<Item = u16> + '_ {
        self.voters.iter().map(|v| v.server)
    }

    /// Returns the voters and then the observers, each sorted by id.
    pub fn servers(&self) -> impl Iterator<Item = u16> + '_ {
        self.voters().chain(self.observers.iter().copied())
    }

    pub fn is_voter(&self, server: u16) -> bool {
        self.voters.iter().any(|v| v.server == server)
    }

    pub fn is_alone(&self) -> bool {
        self.voters.len() == 1 && self.observers.is_empty()
    }

    /// Whether the voters that satisfy `has` form a quorum.
    pub fn is_quorum(&self, mut has: impl FnMut(u16) -> bool) -> bool {
        self.is_quorum_by_index(|index| has(self.voters[index].server))
    }

    fn is_quorum_by_index(&self, mut has: impl FnMut(usize) -> bool) -> bool {
        let mut won = 0;
        for (group, all) in &self.groups {
            let mut weight = 0;
            for (index, voter) in self.voters.iter().enumerate() {
                if voter.group == *group && has(index) {
                    weight += voter.weight;
                }
            }
            won += usize::from(2 * weight > *all);
        }
        2 * won > self.groups.len()
    }

    /// Returns the highest value that a quorum has reached, or the default if there is none.
    pub(crate) fn reached<T: Ord + Copy + Default>(&self, value: impl FnMut(u16) -> T) -> T {
        let values: SmallVec<T, 7> = self.voters().map(value).collect();
        let values = values.as_slice();

        let mut highest = None;
        for &candidate in values {
            if Some(candidate) > highest
                && self.is_quorum_by_index(|index| values[index] >= candidate)
            {
                highest = Some(candidate);
            }
        }
        highest.unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_majority_is_more_than_half() {
        let four = Ensemble::majority(1..=4, [9]);
        assert!(four.is_quorum(|s| s <= 3) && !four.is_quorum(|s| s <= 2));
        assert!(
            !four.is_quorum(|s| s <= 2 || s == 9),
            "observers never count"
        );
        assert!(Ensemble::alone(3).is_quorum(|s| s == 3));
    }

    #[test]
    fn quorums_respect_groups_and_weights() {
        let voter = |server, group, weight| Voter {
            server,
            weight,
            group,
        };
        let nine: Vec<Voter> = (1..=9).map(|s| voter(s, u64::from(s - 1) / 3, 1)).collect();
        let nine = Ensemble::new(nine, vec![]);
        assert!(
            nine.is_quorum(|s| [1, 2, 4, 5].contains(&s)),
            "two of three in two of three groups"
        );
        assert!(!nine.is_quorum(|s| [1, 2, 3, 4, 7].contains(&s)));
        let heavy = Ensemble::new(
            vec![
                voter(1, 1, 3),
                voter(2, 1, 1),
                voter(3, 1, 1),
                voter(4, 2, 0),
            ],
            vec![],
        );
        assert!(heavy.is_quorum(|s| s == 1) && !heavy.is_quorum(|s| s != 1));
    }

    #[test]
    fn reached_returns_the_quorum_value() {
        let three = Ensemble::majority(1..=3, []);
        assert_eq!(three.reached(|s| [0, 7, 5, 9][usize::from(s)]), 7);
        assert_eq!(three.reached(|s| u64::from(s == 1) * 8), 0);
    }
}
