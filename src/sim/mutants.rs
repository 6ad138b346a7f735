//! Known bugs, each enabled by a `mutant!` switch in the state machines, to test that the simulator
//! detects them.

/// The name and description of each mutant.
pub const MUTANTS: &[(&str, &str)] = &[
    (
        "AcksUnconfirmed",
        "a follower acknowledges batches that are not durable",
    ),
    (
        "AcksEpochWhileWriting",
        "an epoch is acknowledged with a log that is still being written",
    ),
    (
        "VotesForShorterHistory",
        "votes for a candidate with a shorter log",
    ),
    (
        "RemovedVoterComparesZxids",
        "a removed voter votes for a shorter log that passes the zxid of its removal but lacks it",
    ),
    (
        "SendsWithHole",
        "skips batches when replicating to a follower",
    ),
    (
        "ClaimsWhatIsInMemory",
        "a candidate reports batches that are not durable",
    ),
    (
        "VotesByApplied",
        "compares a candidate's log with the applied zxid instead of the durable one",
    ),
    ("AppliesUncommitted", "applies uncommitted batches"),
    (
        "SyncsByZxidAlone",
        "synchronises by zxid alone and misses diverged logs",
    ),
    (
        "KeepsDivergedTail",
        "does not truncate batches that the leader lacks",
    ),
    ("GoesOnAfterFailedWrite", "continues after a failed write"),
    (
        "ShortageIsFatal",
        "exits when a write lacks descriptors, memory or disk space",
    ),
    (
        "SkipsRefusedWrite",
        "treats a log write that ran out of space as complete",
    ),
    ("IgnoresHardQuota", "a write may exceed a hard quota"),
    (
        "ReadOnlyGoesBack",
        "a server without a leader serves a client that has seen a newer state",
    ),
    (
        "ObserversGetUncommitted",
        "observers receive uncommitted batches",
    ),
    (
        "CutsWhoIsAhead",
        "a relay truncates batches that it does not have yet",
    ),
    (
        "AnswersAreOvertaken",
        "an observer publishes a commit ahead of the responses that precede it",
    ),
    (
        "CommitsOldEpochsByCounting",
        "commits old epochs by counting, before its own is established",
    ),
    ("LeadsWithoutQuorum", "leads without a quorum"),
    (
        "ActsOnUnwrittenPromise",
        "acts on a promise that is not durable",
    ),
    ("VotesTwice", "votes twice in an epoch"),
    (
        "ReplacedDiskVotes",
        "a server with a new disk votes before it is admitted",
    ),
    (
        "NewDiskNeverLeads",
        "a new disk with the longest log does not campaign, and rollback protection accepts no other",
    ),
    (
        "ForgetsFirstVoters",
        "a disk without a logged membership does not know the voters that it has bootstrapped with",
    ),
    (
        "NewDiskAdmitsItself",
        "a server with a new disk helps to admit itself",
    ),
    (
        "FormatsCorruptFiles",
        "the verdict on corrupt files is that of a directory that never had data",
    ),
    (
        "DamagedServersFound",
        "servers that have quarantined corrupt data bootstrap a new ensemble",
    ),
    (
        "TrustsPageCache",
        "treats the page cache as durable at start",
    ),
    (
        "SnapshotKeepsOldLog",
        "an installed snapshot does not invalidate the old log",
    ),
    ("EphemeralsStay", "ephemeral nodes outlive their session"),
    (
        "FollowerReadsIgnored",
        "reads on followers do not keep sessions alive",
    ),
    (
        "SyncWithoutQuorum",
        "sync completes without a leadership check",
    ),
    (
        "ProposesBeforeApplied",
        "proposes before its tree has caught up",
    ),
    (
        "PublishesBeforeCommit",
        "a leader shows a batch to its shards as soon as it has executed it",
    ),
    (
        "RevertKeepsNewNode",
        "a deposed leader keeps a node whose create was not committed",
    ),
    (
        "RevertKeepsAcl",
        "a deposed leader keeps an ACL that was not committed",
    ),
    (
        "RevertKeepsModificationTime",
        "a deposed leader keeps the mtime, and so the TTL, of an uncommitted set",
    ),
    (
        "RevertKeepsParentStat",
        "a deposed leader keeps the cversion and pzxid of an uncommitted child",
    ),
    (
        "RevertMissesShortLivedChild",
        "a deposed leader overlooks a child that it has created and deleted again",
    ),
    (
        "RevertKeepsChildSets",
        "a deposed leader keeps an uncommitted set in Keeper's cversion",
    ),
    (
        "RevertKeepsQuotaUsage",
        "a deposed leader keeps the quota usage of uncommitted writes",
    ),
    (
        "RevertKeepsMembership",
        "a deposed leader keeps an uncommitted membership in its tree",
    ),
    (
        "RevertKeepsNewSession",
        "a deposed leader keeps a session that was not committed",
    ),
    (
        "RevertKeepsSessionMoved",
        "a deposed leader keeps the uncommitted move of a session",
    ),
    (
        "RevertKeepsSessionClosed",
        "a deposed leader keeps the uncommitted close of a session",
    ),
    (
        "TakesCommitForDivergedLog",
        "takes the leader's commit for its own diverged log",
    ),
    (
        "ForgetsRequestsUnderWay",
        "requests in flight are forgotten with the leader, their connections stay",
    ),
    (
        "SyncAnsweredLate",
        "a sync's response is sent after later transactions",
    ),
    ("RunsShareName", "two runs of a server have the same run id"),
    (
        "ProposesWhileRenewing",
        "proposes while it renews its epoch",
    ),
    (
        "ForgetsForwardedOnRenewal",
        "forgets requests that were forwarded before a renewal",
    ),
    (
        "LeaderCountsUnconfirmed",
        "a leader counts its own log before it is durable",
    ),
    (
        "ReplacedSegmentsComeBack",
        "recovery accepts segments of a replaced log",
    ),
    (
        "LeaseNeverEnds",
        "a server that cannot win an election renews its pre-vote grant forever",
    ),
    (
        "LocalSessionStartsEarly",
        "a local session reads before the server has applied its first epoch",
    ),
    (
        "MovedServerBreaksTie",
        "a server whose address changes supports the old list and the new one in turn",
    ),
    (
        "LocalMoveOvertakesWrites",
        "a local session moves to a new connection while writes of the old one are in flight",
    ),
    (
        "RepairErasesLastWrite",
        "a log repair overwrites the misdirected last batch",
    ),
    (
        "OneShotWatchesStay",
        "one-shot watches are not removed when they fire",
    ),
    (
        "ChildWatchersSleep",
        "a commit does not wake a shard for its child watches",
    ),
    ("DeletionsUnwatched", "no event for a deletion"),
    (
        "RepliesOvertakeEvents",
        "a response overtakes events in the backlog",
    ),
    (
        "RequestsPassTheirSession",
        "requests pass a deferred large transaction of their own session",
    ),
    (
        "ReadsOvertakeWrites",
        "reads overtake the connection's own writes",
    ),
    (
        "TakesWordForEarlierTry",
        "accepts a sync instruction of an earlier attempt",
    ),
    (
        "SequenceFromChildCount",
        "derives sequence numbers from the number of children",
    ),
    (
        "ForwardsWithoutEnd",
        "forwards to a slow leader without limit",
    ),
    (
        "AppendsToReplacedLog",
        "batches queued for the old log are appended after the snapshot that replaces it",
    ),
    (
        "RequestsHappenTwice",
        "requests that are in the next leader's history are resubmitted",
    ),
    (
        "AskedAgainTooSoon",
        "requests are resubmitted to a leader that may still have them queued",
    ),
    (
        "ResendsBeforeCommit",
        "withdrawn requests are resubmitted before the log shows which of them were executed",
    ),
    (
        "NamesLeaderTooEarly",
        "a leadership transfer succeeds before its target leads",
    ),
    (
        "FoundsUnasked",
        "a majority bootstraps without an operator's request",
    ),
    (
        "BootstrapsAtOnce",
        "an empty server with a stale configuration bootstraps before its ensemble can dial it",
    ),
    (
        "BootstrapsBesideEnsemble",
        "an empty server with a stale configuration bootstraps although its peers have data",
    ),
    (
        "DamagedLogVotes",
        "a server votes although its log is corrupt",
    ),
    (
        "ForgetsWhatItSaw",
        "acknowledgement watermarks are lost on restart",
    ),
    (
        "LostAcksVote",
        "a disk that has lost acknowledged writes votes",
    ),
    (
        "RetiredDiskVotes",
        "a disk votes although its replacement was admitted",
    ),
    (
        "RestartedServerVotesAtOnce",
        "with rollback protection, a restarted server votes before it has heard from enough peers",
    ),
    (
        "QuarantinesWithoutLeader",
        "an old copy of a disk is quarantined although the ensemble needs it",
    ),
    (
        "OldCopiesNeverVote",
        "the newest of all volume snapshots cannot be elected",
    ),
    (
        "IgnoresEditedList",
        "an edited server list never takes effect",
    ),
    (
        "AdoptsAnyList",
        "a server list takes effect although most voters run with the current one",
    ),
    (
        "OneFileTakesVotes",
        "one server's list removes voters whose files disagree",
    ),
    (
        "ConfirmsByAccident",
        "a reconfig that names no version confirms the list in one server's file",
    ),
    (
        "RejectsUpcomingServers",
        "a member whose file is not edited rejects the servers that an edited list adds",
    ),
    (
        "SoleVoterAsksNoObserver",
        "an empty server that is a quorum by itself bootstraps before the servers that it lists have responded",
    ),
    (
        "NewestLinkWins",
        "a second process with a server's id replaces that server's links",
    ),
    (
        "DuplicateKeepsDialling",
        "a second process with a server's id takes its place as soon as a link breaks",
    ),
    (
        "ReconfigCountsAsGrowth",
        "a member that lacks memory or disk space cannot be removed",
    ),
    (
        "RemovedServerLimitsTree",
        "the memory limit of a removed server stays in force",
    ),
    (
        "PinnedVersionsFillTree",
        "old versions of the tree count towards its limit",
    ),
    (
        "DialsOldAddresses",
        "the configured addresses are ignored once there is a membership",
    ),
    (
        "ReplicatesListenAddress",
        "a server's wildcard address becomes part of the membership",
    ),
    (
        "ResendsWithoutLimit",
        "a request is resent however many leaders have crashed with it",
    ),
    (
        "CountsOnlyClosedLinks",
        "a request is resent without limit if the leaders that it crashes are slow to exit",
    ),
    (
        "LeaderAbandonsForwarded",
        "a new leader that abandons its own requests also drops those of its followers",
    ),
    (
        "StopIgnoresLinks",
        "the leader may be stopped although the other voters cannot reach each other",
    ),
    (
        "StopIgnoresFullDisks",
        "a server may be stopped although the quorum then includes a full disk",
    ),
    (
        "RemovedServerCannotAgree",
        "the file of a server that a list removes does not count as agreement",
    ),
    (
        "RemovedServerDoesNotListen",
        "a member whose list omits it does not listen at its address in the membership",
    ),
    (
        "RecoversOnlyKnownCommits",
        "recovery from one server drops the writes that it does not know to be committed",
    ),
    (
        "RecoveryKeepsClusterId",
        "a recovered ensemble accepts servers that have their old data",
    ),
    (
        "RecoveryReusesEpochs",
        "a recovered ensemble uses epochs that its survivor has missed",
    ),
    (
        "NewListAloneCounts",
        "only the new membership counts during a reconfiguration",
    ),
    (
        "VotesBeforeCaughtUp",
        "servers are promoted to voters before they have caught up",
    ),
    (
        "ProposesMalformedHost",
        "a membership is proposed that does not read back as it was written",
    ),
    ("TwoChangesAtOnce", "two reconfigurations at once"),
    (
        "JudgesByReplacedTree",
        "requests after a restore are checked against the replaced tree",
    ),
    (
        "TrustsAnotherConnection",
        "a session's requests are checked against the identities of another of its connections",
    ),
    (
        "AnswersUncommitted",
        "a leader sends its own clients responses that depend on uncommitted transactions",
    ),
    (
        "SlowDiskLeadsOn",
        "keeps leading although its disk lags without limit",
    ),
    (
        "BusyLeaderIgnoresDisk",
        "keeps leading with a stalled disk while a background thread has the tree",
    ),
    (
        "BusyLeaderLeavesLogIdle",
        "does not log the batches that it sent ahead while a background thread has the tree",
    ),
    (
        "RelaysToLateVoter",
        "a candidate that has lost answers a late vote as a relay, and is taken for the leader",
    ),
    (
        "LocalIdsIgnoreHalfOfRun",
        "two runs of a server issue the same local session ids if 16 bits of their run ids are equal",
    ),
    (
        "PreloadsUncommitted",
        "a start applies the uncommitted batches that recovery scans",
    ),
    (
        "OnlyWholeMessagesCount",
        "a peer whose large message is still arriving counts as silent",
    ),
    ("HeartbeatsWaitForData", "heartbeats queue behind bulk data"),
    (
        "LargeBatchLooksStalled",
        "a follower is disconnected before a large batch can reach it",
    ),
    ("IgnoresRoundTrips", "timeouts do not adapt to round trips"),
    (
        "CampaignsNeverBackOff",
        "a candidate waits a fixed time for votes",
    ),
    (
        "SlowDisksDeposeLeader",
        "a leader steps down although the other disks are as slow as its own",
    ),
    (
        "FastCommitDeposesLeader",
        "a leader steps down after one fast commit by followers whose disks are as slow as its own",
    ),
    (
        "BusyServerFallsSilent",
        "no heartbeats are sent while a background thread has the tree",
    ),
    (
        "RespondsWithoutLease",
        "a shard keeps responding although its sequencer hangs or its server is cut off",
    ),
    (
        "ExpiresWithinLease",
        "the leader expires the sessions of a silent server that may still respond",
    ),
    (
        "LostReportsAreNotRepeated",
        "session activity that was in flight on a broken link never reaches the leader",
    ),
    (
        "StalledServerRenewsLease",
        "sessions never expire on a server that sends no activity reports",
    ),
    (
        "DisconnectsWhenLeaseEnds",
        "a server closes its connections although it is about to renew its lease",
    ),
    (
        "HandshakeConfirmsMove",
        "an abandoned connection attempt expires a session whose client is on another server",
    ),
    (
        "MoveForgetsLongerTimeout",
        "an abandoned connection attempt with a short timeout expires a connected client's session",
    ),
    (
        "EvictionOnlyDropsWatches",
        "a server that is short of memory drops a connection's watches and leaves it open",
    ),
    (
        "NewVersionTooEarly",
        "a leader moves to a data format without knowing that every member reads it",
    ),
    (
        "FeedResumesOneEarly",
        "a resumed feed repeats the transaction of its position",
    ),
    (
        "FeedIgnoresLaterAcls",
        "a feed delivers changes of nodes that have been protected since",
    ),
    (
        "FeedSkipsToLive",
        "a feed skips the changes between a read from the log and the buffer",
    ),
    ("FeedSplitsGroups", "a feed message ends within a multi"),
    (
        "UpgradeGoesUnnoticed",
        "an upgraded session is closed as if local, and its ephemerals stay",
    ),
    (
        "ScrubsNothing",
        "a scrub does not compare the data with the digest",
    ),
    (
        "SnapshotsUnverified",
        "a snapshot of a corrupt tree replaces an intact one",
    ),
    (
        "MinorityKeepsServing",
        "a server keeps serving although a quorum has a different digest",
    ),
    (
        "ComparesDifferentZxids",
        "a server reports its current digest instead of the one at the requested zxid",
    ),
    (
        "CorruptServerAlwaysQuarantines",
        "a corrupt server quarantines its files although the others need them",
    ),
    (
        "IgnoresPriorities",
        "a leader keeps the leadership although a voter has a higher priority",
    ),
    (
        "TransfersBetweenEquals",
        "voters with the same priority pass the leadership around",
    ),
    (
        "SnapshotDropsChildSets",
        "a snapshot omits the counts of Keeper's cversion",
    ),
    ("ResumeIsLost", "a paused connection is never read again"),
    (
        "ReadersSleep",
        "a commit does not wake a shard that waits for any commit",
    ),
    (
        "CreditWaitsForTimer",
        "a shard is not woken when it is lent write credit",
    ),
    (
        "SequencerWaitsForTimer",
        "requests that a commit has released wait for the next heartbeat",
    ),
];
