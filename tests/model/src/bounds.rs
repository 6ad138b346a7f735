//! The bounds of each search, and the known bugs that the searches must find.

use falconer_zab::quorum::Ensemble;
use std::fmt;

pub const SERVERS: [u16; 3] = [1, 2, 3];
/// A path ends when a server has promised a later epoch.
pub const EPOCHS_MAX: u32 = 3;

/// A set of voters, one bit per server. The other servers are observers.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct Voters(u8);

#[derive(Clone, Copy, PartialEq, Debug)]
pub enum DiskFault {
    /// The disk is replaced by an empty one.
    Loss,
    /// The disk is replaced by a copy from the start of the search.
    Rollback,
    /// The same, once both other servers have persisted a watermark beyond the copy.
    WitnessedRollback,
    /// The lost disk comes back after its replacement was admitted.
    Return,
}

/// How often each kind of action may happen on a path.
#[derive(Clone, Copy, PartialEq, Hash, Debug)]
pub struct Budget {
    pub delays: u8,
    pub timeouts: u8,
    /// Crashes of one or all servers, and broken links.
    pub faults: u8,
    pub writes: u8,
    /// Membership changes, to any other set of voters.
    pub changes: u8,
}

#[derive(Clone, Copy)]
pub struct Bounds {
    name: &'static str,
    pub voters: Voters,
    /// Starts from an idle ensemble in its first epoch, and not from empty disks.
    pub starts_serving: bool,
    pub rollback_protection: bool,
    /// Any queue may deliver next, so delays are unlimited.
    pub in_any_order: bool,
    /// These happen in this order, each to any server.
    pub disk_faults: &'static [DiskFault],
    pub budget: Budget,
}

const PLAIN: Bounds = Bounds {
    name: "",
    voters: Voters(0b111),
    starts_serving: true,
    rollback_protection: false,
    in_any_order: false,
    disk_faults: &[],
    budget: Budget {
        delays: 0,
        timeouts: 0,
        faults: 0,
        writes: 0,
        changes: 0,
    },
};

const BOUNDS: &[Bounds] = &[
    Bounds {
        name: "any-order",
        in_any_order: true,
        ..PLAIN
    },
    Bounds {
        name: "bootstrap",
        starts_serving: false,
        ..PLAIN
    },
    Bounds {
        name: "bootstrap-loss",
        starts_serving: false,
        disk_faults: &[DiskFault::Loss],
        ..PLAIN
    },
    Bounds {
        name: "bootstrap-two-losses",
        starts_serving: false,
        disk_faults: &[DiskFault::Loss, DiskFault::Loss],
        ..PLAIN
    },
    Bounds {
        name: "plain",
        ..PLAIN
    },
    Bounds {
        name: "observer",
        voters: Voters(0b011),
        ..PLAIN
    },
    Bounds {
        name: "loss",
        disk_faults: &[DiskFault::Loss],
        ..PLAIN
    },
    Bounds {
        name: "protected-loss",
        rollback_protection: true,
        disk_faults: &[DiskFault::Loss],
        ..PLAIN
    },
    Bounds {
        name: "protected-rollback",
        rollback_protection: true,
        disk_faults: &[DiskFault::Rollback],
        ..PLAIN
    },
    Bounds {
        name: "witnessed-rollback",
        disk_faults: &[DiskFault::WitnessedRollback],
        ..PLAIN
    },
    Bounds {
        name: "return",
        disk_faults: &[DiskFault::Loss, DiskFault::Return],
        ..PLAIN
    },
];

const SMALL: &[&str] = &[
    "any-order:writes=2",
    "bootstrap:delays=1,timeouts=1",
    "bootstrap-two-losses",
    "plain:faults=2,writes=1",
    "plain:delays=1,faults=1,writes=1",
    "plain:faults=1,changes=1",
    "plain:writes=1,changes=1",
    "plain:timeouts=1,changes=1",
    "plain:delays=1,changes=1",
    "observer:faults=1,changes=1",
    "loss:changes=1",
    "protected-loss:faults=1",
    "protected-rollback:faults=1,writes=1",
    "return:faults=1",
];

const LARGE: &[&str] = &[
    "bootstrap:delays=1,faults=1",
    "bootstrap-loss:delays=1",
    "plain:delays=1,timeouts=2,writes=1",
    "loss:faults=1,changes=1",
    "witnessed-rollback:timeouts=3,faults=1,writes=1",
    "protected-rollback:delays=1,faults=1",
    "protected-rollback:timeouts=1,faults=1,writes=1",
];

/// Each known bug of elections, commits and membership changes that is within reach, with the
/// bounds above in which it is found.
pub const MUTANTS: &[(&str, &str)] = &[
    ("AcksEpochWhileWriting", "plain:faults=2,writes=1"),
    ("AcksUnconfirmed", "plain:faults=2,writes=1"),
    ("ActsOnUnwrittenPromise", "bootstrap:delays=1,timeouts=1"),
    ("ClaimsWhatIsInMemory", "plain:faults=2,writes=1"),
    ("CommitsOldEpochsByCounting", "plain:faults=2,writes=1"),
    ("ForgetsFirstVoters", "bootstrap-two-losses"),
    ("FoundsUnasked", "bootstrap-two-losses"),
    ("KeepsDivergedTail", "plain:faults=2,writes=1"),
    ("LeaderCountsUnconfirmed", "plain:faults=2,writes=1"),
    ("LeadsWithoutQuorum", "plain:faults=2,writes=1"),
    (
        "LostAcksVote",
        "witnessed-rollback:timeouts=3,faults=1,writes=1",
    ),
    ("NewDiskAdmitsItself", "loss:changes=1"),
    ("NewDiskNeverLeads", "protected-loss:faults=1"),
    ("NewListAloneCounts", "plain:faults=1,changes=1"),
    ("ReplacedDiskVotes", "loss:changes=1"),
    (
        "RestartedServerVotesAtOnce",
        "protected-rollback:timeouts=1,faults=1,writes=1",
    ),
    ("RetiredDiskVotes", "return:faults=1"),
    ("SyncsByZxidAlone", "plain:faults=2,writes=1"),
    ("VotesByApplied", "plain:faults=2,writes=1"),
    ("VotesForShorterHistory", "plain:faults=2,writes=1"),
    ("VotesTwice", "bootstrap:delays=1,timeouts=1"),
];

impl Bounds {
    pub fn names() -> Vec<&'static str> {
        BOUNDS.iter().map(|bounds| bounds.name).collect()
    }

    /// Parses `small`, `large`, or a name with its budget.
    pub fn named(text: &str) -> Option<Vec<Bounds>> {
        match text {
            "small" => SMALL.iter().map(|text| Bounds::parse(text)).collect(),
            "large" => LARGE.iter().map(|text| Bounds::parse(text)).collect(),
            text => Some(vec![Bounds::parse(text)?]),
        }
    }

    fn parse(text: &str) -> Option<Bounds> {
        let (name, counts) = text.split_once(':').unwrap_or((text, ""));
        let mut bounds = *BOUNDS.iter().find(|bounds| bounds.name == name)?;
        for count in counts.split_terminator(',') {
            let (key, value) = count.split_once('=')?;
            *bounds
                .budget
                .counts()
                .into_iter()
                .find(|(known, _)| *known == key)?
                .1 = value.parse().ok()?;
        }
        (bounds.budget.changes <= 1).then_some(bounds)
    }
}

impl Budget {
    fn counts(&mut self) -> [(&'static str, &mut u8); 5] {
        let Budget {
            delays,
            timeouts,
            faults,
            writes,
            changes,
        } = self;
        [
            ("delays", delays),
            ("timeouts", timeouts),
            ("faults", faults),
            ("writes", writes),
            ("changes", changes),
        ]
    }
}

impl fmt::Display for Bounds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut budget = self.budget;
        let counts = budget
            .counts()
            .into_iter()
            .filter(|(_, count)| **count > 0)
            .map(|(key, count)| format!("{key}={count}"));
        f.write_str(
            format!("{}:{}", self.name, counts.collect::<Vec<_>>().join(",")).trim_end_matches(':'),
        )
    }
}

impl Voters {
    pub fn all_sets() -> impl Iterator<Item = Voters> {
        (1..=0b111).map(Voters)
    }

    pub fn only(server: u16) -> Voters {
        Voters(1 << (server - 1))
    }

    pub fn has(self, server: u16) -> bool {
        self.0 & Voters::only(server).0 != 0
    }

    pub fn ensemble(self) -> Ensemble {
        let (voters, observers): (Vec<u16>, Vec<u16>) =
            SERVERS.into_iter().partition(|server| self.has(*server));
        Ensemble::majority(voters, observers)
    }
}

impl fmt::Debug for Voters {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.ensemble().voters()).finish()
    }
}
