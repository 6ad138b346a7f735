//! Tests of the findings for ensembles with known problems.

use super::*;
use crate::failures::LeaderFailure;
use crate::membership::ListedServer;
use crate::severity::Severity;
use crate::stats::{CertificateStatus, DiskUsage, MemoryUsage, ServerMode};
use crate::status::{LearnerStatus, ServerStatus};
use crate::windows::{MINUTE_MS, RecentStats};
use crate::write_path::{SaturatedThread, SlowWrites, WritePath};

fn server(id: u16, mode: &str) -> SurveyedServer {
    let disk = DiskUsage {
        used_bytes: 1,
        free_bytes: 50 << 30,
        total_bytes: 100 << 30,
    };
    let status = ServerStatus {
        id,
        mode: mode.into(),
        serving: true,
        disks: vec![disk],
        ..ServerStatus::default()
    };
    SurveyedServer {
        id,
        address: format!("zk{id}:2181"),
        status: Some(status),
        error: None,
    }
}

fn three() -> (Vec<SurveyedServer>, Vec<ListedServer>) {
    let listed = super::super::membership::servers(
        "server.1=a:1:2:participant\nserver.2=b:1:2:participant\nserver.3=c:1:2:participant",
    );
    (
        vec![
            server(1, "follower"),
            server(2, "leader"),
            server(3, "follower"),
        ],
        listed,
    )
}

fn status(seen: &mut SurveyedServer) -> &mut ServerStatus {
    seen.status.as_mut().unwrap()
}

#[test]
fn healthy_servers_have_no_findings() {
    let (servers, listed) = three();
    let found = findings(&servers, &listed);
    assert_eq!(
        (found.len(), verdict(&servers, &found).as_str()),
        (0, "Healthy: 3 servers are serving clients.")
    );
    let alone = [server(0, "standalone")];
    assert_eq!(verdict(&alone, &findings(&alone, &[])), "Healthy.");
}

#[test]
fn a_standalone_server_beside_others_is_a_separate_ensemble() {
    let (mut servers, listed) = three();
    servers[0] = server(1, "standalone");
    assert!(
        findings(&servers, &listed)[0]
            .what
            .starts_with("Found 2 separate ensembles")
    );
    let mut two = [server(0, "standalone"), server(0, "standalone")];
    assert!(
        findings(&two, &[])[0]
            .what
            .starts_with("Found 2 separate ensembles")
    );
    for seen in &mut two {
        status(seen).cluster_id = Some("1".into());
    }
    assert_eq!(findings(&two, &[]), []);
}

#[test]
fn unresponsive_and_loading_servers_are_reported() {
    let (mut servers, _) = three();
    for seen in &mut servers {
        seen.status = None;
        seen.error = Some(SurveyError::TimedOut);
    }
    let found = findings(&servers, &[]);
    assert_eq!(
        (verdict(&servers, &found).as_str(), found.len()),
        ("None of the 3 servers is responding.", 4)
    );
    let alone = &servers[..1];
    let found = findings(alone, &[]);
    assert_eq!(
        (verdict(alone, &found).as_str(), found.len()),
        ("Server 1 (zk1:2181) is not responding: timed out.", 1)
    );
    let mut starting = [server(0, "standalone")];
    status(&mut starting[0]).serving = false;
    status(&mut starting[0]).loaded_percent = Some(30);
    assert_eq!(
        verdict(&starting, &findings(&starting, &[])),
        "zk0:2181 is loading its data (30%)."
    );
}

#[test]
fn lost_tolerance_is_reported_only_while_a_quorum_remains() {
    let advice_without = |count: u16, gone: &[u16], observer: u16| {
        let role = |id| {
            if id == observer {
                "observer"
            } else {
                "participant"
            }
        };
        let lines: Vec<_> = (1..=count)
            .map(|id| format!("server.{id}=a:1:2:{}", role(id)))
            .collect();
        let mut servers: Vec<_> = (1..=count).map(|id| server(id, "leader")).collect();
        for seen in &mut servers[1..] {
            status(seen).mode = "follower".into();
            if gone.contains(&seen.id) {
                seen.status = None;
                seen.error = Some(SurveyError::Refused);
            }
        }
        status(&mut servers[0]).serving = gone.len() * 2 < count.into();
        let found = findings(&servers, &crate::membership::servers(&lines.join("\n")));
        let last = found.iter().rfind(|f| f.what.contains("is not responding"));
        last.unwrap().advice.clone()
    };
    assert!(advice_without(3, &[3], 0).ends_with("tolerates one failure fewer."));
    assert!(advice_without(5, &[4, 5], 0).ends_with("tolerates 2 failures fewer."));
    assert!(!advice_without(3, &[2, 3], 0).contains("tolerates"));
    assert!(!advice_without(4, &[4], 4).contains("tolerates"));
}

#[test]
fn a_missing_leader_is_the_first_finding() {
    let (mut servers, listed) = three();
    for gone in [1, 2] {
        servers[gone].status = None;
        servers[gone].error = Some(SurveyError::Refused);
    }
    status(&mut servers[0]).serving = false;
    let found = findings(&servers, &listed);
    assert_eq!(found[0].severity, Severity::Broken);
    assert!(found[0].advice.contains("until 2 of the 3"), "{found:?}");
    assert!(
        found
            .iter()
            .any(|f| f.what == "Server 3 (zk3:2181) is not responding: connection refused."),
        "{found:?}"
    );
    assert_eq!(
        verdict(&servers, &found),
        "No leader can be reached from here, and the servers that respond accept no writes."
    );
    status(&mut servers[0]).obstacle = "not heard from: 2, 3".into();
    let found = findings(&servers, &listed);
    assert!(
        found[0].advice.contains("reports below")
            && found
                .iter()
                .any(|f| f.advice == "Reason: not heard from: 2, 3."),
        "{found:?}"
    );
    status(&mut servers[0]).serving = true;
    status(&mut servers[0]).mode = ServerMode::ReadOnly.name().into();
    let found = findings(&servers, &listed);
    assert!(
        found
            .iter()
            .any(|f| f.what.contains("read-only clients") && f.advice.contains("not heard from")),
        "{found:?}"
    );
}

#[test]
fn writes_are_called_blocked_only_if_the_silent_voters_are_no_majority() {
    let (mut servers, listed) = three();
    servers[1].status = None;
    for index in [0, 2] {
        status(&mut servers[index]).leader = Some(2);
    }
    let found = findings(&servers, &listed);
    assert_eq!(found.len(), 1, "the followers reach their leader");
    for index in [0, 2] {
        status(&mut servers[index]).serving = false;
    }
    assert_eq!(
        findings(&servers, &listed)[0].what,
        "No leader: writes are blocked and clients are not being served."
    );
}

#[test]
fn a_catching_up_follower_and_a_second_leader_are_reported() {
    let (mut servers, listed) = three();
    let behind = LearnerStatus {
        id: 3,
        is_voter: true,
        counts: true,
        synced: false,
        behind_txns: 40,
        fed_by: 0,
    };
    status(&mut servers[1]).learners = vec![behind];
    let found = findings(&servers, &listed);
    assert_eq!(
        found[0].what,
        "Server 3 (zk3:2181) is catching up: 40 transactions behind."
    );
    servers[0] = server(1, "leader");
    assert!(
        verdict(&servers, &findings(&servers, &listed))
            .starts_with("Found 2 separate ensembles with different data, led by server 1")
    );
}

#[test]
fn health_reports_the_most_severe_problem() {
    let learner = |counts, synced| LearnerStatus {
        id: 1,
        is_voter: true,
        counts,
        synced,
        behind_txns: 0,
        fed_by: 0,
    };
    let mut one = server(1, "follower");
    assert_eq!(
        (
            health(&one, Some(&learner(true, true))).as_str(),
            health(&one, None).as_str()
        ),
        ("well", "well")
    );
    assert_eq!(
        health(&one, Some(&learner(false, true))),
        "no vote yet: it has a new disk"
    );
    assert_eq!(health(&one, Some(&learner(false, false))), "catching up");
    status(&mut one).disks[0].free_bytes = 1 << 30;
    assert_eq!(health(&one, None), "its disk is nearly full");
    status(&mut one).serving = false;
    assert_eq!(health(&one, None), "looking for a leader");
    one.status = None;
    one.error = Some(SurveyError::Other("nothing listens there".into()));
    assert_eq!(health(&one, None), "nothing listens there");
}

#[test]
fn a_full_disk_is_broken_whatever_its_free_space() {
    for free_bytes in [0, 5 << 30, 50 << 30] {
        let (mut servers, listed) = three();
        status(&mut servers[0]).is_disk_full = true;
        status(&mut servers[0]).disks[0].free_bytes = free_bytes;
        let found = findings(&servers, &listed);
        assert_eq!(found[0].what, "The disk of server 1 (zk1:2181) is full.");
        assert_eq!(found[0].severity, Severity::Broken);
        assert_eq!(health(&servers[0], None), "its disk is full");
    }
}

#[test]
fn each_finding_names_its_server() {
    let (mut servers, listed) = three();
    let learner = |id, counts, behind_txns| LearnerStatus {
        id,
        is_voter: true,
        counts,
        synced: true,
        behind_txns,
        fed_by: 0,
    };
    status(&mut servers[1]).learners = vec![learner(1, false, 0), learner(3, true, 20_000)];
    status(&mut servers[0]).disks[0].free_bytes = 1 << 30;
    status(&mut servers[2]).recent = RecentStats {
        sync_p99_us: 120_000,
        writes_per_s: 10.0,
        ..RecentStats::default()
    };
    status(&mut servers[2]).uptime_ms = 1000;
    assert!(
        !findings(&servers, &listed)
            .iter()
            .any(|found| found.what.contains("slow")),
        "a recently started server is not reported"
    );
    status(&mut servers[2]).uptime_ms = MINUTE_MS;
    status(&mut servers[2]).memory = MemoryUsage {
        used_bytes: 95,
        total_bytes: 100,
    };
    status(&mut servers[0]).certificate = Some(CertificateStatus {
        days_left: 9,
        is_stale: false,
    });
    status(&mut servers[1]).open_files = 1000;
    status(&mut servers[1]).open_files_max = 1024;
    let found = findings(&servers, &listed);
    let printed: String = found.iter().map(|f| format!("{}\n", f.what)).collect();
    for part in [
        "The disk of server 1 (zk1:2181) is nearly full: 1024 MiB free (1%).",
        "Server 1 (zk1:2181) is following but cannot vote",
        "Server 3 (zk3:2181) is 20000 transactions behind",
        "The disk of server 3 (zk3:2181) is slow: p99 fsync latency is 120 ms",
        "Server 3 (zk3:2181) uses 95%",
        "Server 2 (zk2:2181) has 1000 of 1024 files open",
        "The certificate of server 1 (zk1:2181) expires in 9 days.",
    ] {
        assert!(printed.contains(part), "{part} in\n{printed}");
    }
    assert_eq!((found.len(), found[0].severity), (7, Severity::Broken));
    status(&mut servers[0]).certificate = Some(CertificateStatus {
        days_left: 1,
        is_stale: false,
    });
    assert!(
        findings(&servers, &listed)
            .iter()
            .any(|f| f.what.ends_with("expires in 1 day."))
    );
}

#[test]
fn the_memory_warning_names_the_largest_client_and_ignores_a_snapshot() {
    let (mut servers, listed) = three();
    let own = status(&mut servers[1]);
    own.memory = MemoryUsage {
        used_bytes: 240 << 20,
        total_bytes: 256 << 20,
    };
    own.memory_parts.watches = 50 << 20;
    own.symptoms.memory_pressure = crate::MemoryPressure {
        client_percent: 79,
        old_version_bytes: 60 << 20,
        largest_client: "10.0.0.7:4000".parse().ok(),
        largest_client_bytes: 48 << 20,
    };
    assert_eq!(findings(&servers, &listed), []);

    status(&mut servers[1])
        .symptoms
        .memory_pressure
        .client_percent = 80;
    assert_eq!(
        findings(&servers, &listed)[0].what,
        "The clients of server 2 (zk2:2181) hold 80% of the memory that is left for them, 50 MiB \
         of it for watches. The largest is 10.0.0.7:4000, with 48 MiB."
    );
}

#[test]
fn a_rejected_client_is_reported_only_if_it_is_ahead_of_the_leader() {
    let (mut servers, listed) = three();
    status(&mut servers[1]).zxid = 9.into();
    for (zxid, count) in [(9, 0), (10, 1)] {
        status(&mut servers[0]).symptoms.future_zxid = Some(zxid.into());
        assert_eq!(findings(&servers, &listed).len(), count);
    }
}

fn whats(servers: &[SurveyedServer], listed: &[ListedServer]) -> String {
    findings(servers, listed)
        .iter()
        .map(|finding| finding.what.as_str())
        .collect()
}

#[test]
fn a_crash_loop_is_reported_until_it_has_stopped() {
    let (mut servers, listed) = three();
    for (ages_s, expected) in [
        (&[20, 4][..], ""),
        (
            &[36, 20, 4],
            "The leader has failed 3 times in the last 36 s: server 2.",
        ),
        (&[92, 76, 60], ""),
    ] {
        let failure = |(epoch, ago_s): (u32, &u64)| LeaderFailure {
            server: 2,
            epoch,
            ago_ms: ago_s * 1000,
        };
        status(&mut servers[0]).symptoms.leader_failures = (1..).zip(ages_s).map(failure).collect();
        assert_eq!(whats(&servers, &listed), expected);
    }
}

#[test]
fn slow_writes_are_blamed_on_what_they_wait_for() {
    let (mut servers, listed) = three();
    for seen in &mut servers {
        status(seen).membership = "unparsed".into();
    }
    fn path(servers: &mut [SurveyedServer], index: usize) -> &mut WritePath {
        &mut status(&mut servers[index]).symptoms.write_path
    }
    path(&mut servers, 0).slow = Some(SlowWrites {
        median_ms: 700,
        stage: "queue".into(),
    });
    path(&mut servers, 2).log_write_ms = 900;
    assert!(whats(&servers, &listed).ends_with("its link to the leader, server 2, is slow."));
    assert_eq!(
        whats(&servers[..1], &[]),
        "",
        "a follower alone cannot tell"
    );

    path(&mut servers, 1).saturated_thread = Some(SaturatedThread {
        name: "pipeline".into(),
        lacks_cpu: false,
    });
    assert!(
        whats(&servers, &listed).ends_with("thread pipeline of server 2 (zk2:2181) is saturated.")
    );

    path(&mut servers, 1).log_write_ms = 300;
    assert!(whats(&servers, &listed).contains("the disk of server 2 (zk2:2181) takes 300 ms"));

    path(&mut servers, 1).saturated_thread = Some(SaturatedThread {
        name: "pipeline".into(),
        lacks_cpu: true,
    });
    assert!(whats(&servers, &listed).ends_with("of server 2 (zk2:2181) waits for a CPU."));
}

#[test]
fn a_large_volume_and_a_high_write_rate_are_no_problems() {
    let (mut servers, listed) = three();
    status(&mut servers[0]).disks[0] = DiskUsage {
        used_bytes: 1 << 30,
        free_bytes: 100 << 30,
        total_bytes: 4 << 40,
    };
    status(&mut servers[0]).recent.writes_per_s = 200_000.0;
    status(&mut servers[1]).learners = vec![LearnerStatus {
        id: 3,
        is_voter: true,
        counts: true,
        synced: true,
        behind_txns: 20_000,
        fed_by: 0,
    }];
    assert_eq!(whats(&servers, &listed), "");
}
