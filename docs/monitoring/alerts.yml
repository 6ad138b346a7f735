# Prometheus alert rules (see README.md). The `for` durations keep rolling restarts from firing alerts.
#
# An ensemble is the servers with the same job, namespace and app_kubernetes_io_instance.
# `and falconer_serving` excludes ZooKeeper, which has metrics of the same names.
groups:
  - name: falconer
    rules:
      # An ensemble is remembered for an hour after service discovery has dropped its targets. `absent` holds if no ensemble is left.
      - alert: FalconerOutage
        expr: |
          group by (job, namespace, app_kubernetes_io_instance) (
            last_over_time(falconer_serving[1h]) or up{job="falconer"} or up{app_kubernetes_io_name="falconer",app_kubernetes_io_component!="backup"}
          ) unless on (job, namespace, app_kubernetes_io_instance) falconer_serving == 1
          or on () absent(falconer_serving == 1)
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "No server is serving clients, or Prometheus reaches none that is"
          description: "Run `falconer status`, and start the servers that are down. See docs/operating/troubleshooting.md#there-is-no-leader."
      # Without `last_over_time`, one failed scrape of a struggling server would restart the `for` duration.
      - alert: FalconerUnhealthy
        expr: max by (job, namespace, app_kubernetes_io_instance) (falconer_problems{state="outage"} or last_over_time(falconer_problems{state="outage"}[35s])) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Writes are blocked or rejected, or an outage is imminent"
          description: "`falconer status` names the cause and its remedy. The servers log it as `health check failed`."
      - alert: FalconerDegraded
        expr: max by (job, namespace, app_kubernetes_io_instance) (falconer_problems{state="warning"} or last_over_time(falconer_problems{state="warning"}[35s])) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The ensemble has a problem, and may not tolerate another failure"
          description: "`falconer status` names the cause and its remedy. The servers log it as `health check failed`."
      # A rolling change of settings, and its new leaders, must not start or end this alert.
      - alert: FalconerSettingsDiffer
        expr: max by (job, namespace, app_kubernetes_io_instance) (max_over_time(falconer_peers_with_other_settings[2m])) > 0
        for: 20m
        labels: { severity: warning }
        annotations:
          summary: "A request may get another result from one server than from another"
          description: "The leader's log names the settings, and so does GET /settings on an admin port."
      # Counts leaders and standalone servers. Only Prometheus sees servers that do not know of each other.
      - alert: FalconerSplitBrain
        expr: count by (job, namespace, app_kubernetes_io_instance) (falconer_serving == 1 unless (quorum_size unless leader_uptime)) > 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} servers accept writes independently, so a lock can have several holders"
          description: "Run `falconer status` with all servers in --server, and compare their server lists."
      - alert: FalconerClientsLockedOut
        expr: max by (job, namespace, app_kubernetes_io_instance) (falconer_recent_refusals or last_over_time(falconer_recent_refusals[35s])) > 0
        # A single refusal can keep the expression true for 65 s.
        for: 70s
        labels: { severity: critical }
        annotations:
          summary: "A limit keeps rejecting connections, sessions, watches or requests"
          description: "`falconer status` names the server, whose log names the limit and the client. See docs/reference/limits.md."
      - alert: FalconerDown
        expr: up{job="falconer"} == 0 or up{app_kubernetes_io_name="falconer",app_kubernetes_io_component!="backup"} == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is down"
          description: "The ensemble tolerates one failure fewer. Check whether the process is running, and read its log."
      # Each scrape may find such a server up.
      - alert: FalconerCrashLoop
        expr: changes(falconer_start_time_seconds[15m]) >= 5
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has restarted {{ $value }} times in 15 minutes"
          description: "Check its log, its liveness probe, and `dmesg` for the OOM killer."
      - alert: FalconerNotServing
        expr: falconer_serving == 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is not serving clients"
          description: "The server is loading its data or has no leader. Run `falconer status` to see which."
      - alert: FalconerNoLeader
        expr: |
          count by (job, namespace, app_kubernetes_io_instance) (quorum_size and falconer_serving)
          unless on (job, namespace, app_kubernetes_io_instance) leader_uptime
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "The ensemble has no leader and cannot commit writes"
          description: "Make sure that a majority of the voters are running and can reach each other."
      - alert: FalconerSlowDisk
        expr: histogram_quantile(0.99, sum by (job, namespace, instance, le) (rate(falconer_log_write_seconds_bucket[5m]))) > 0.05
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "p99 log write latency on {{ $labels.instance }} is above 50 ms"
          description: "Every client write waits for the log. Run `falconer doctor` to measure the disk."
      - alert: FalconerDiskFull
        expr: falconer_disk_free_bytes < 2 * 1024 * 1024 * 1024 unless falconer_disk_free_bytes / falconer_disk_size_bytes >= 0.1
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanize1024 }}B of free disk space"
          description: "When the disk is full, writes that grow the tree are rejected. Free some space."
      # Less than a second of writes is no lag.
      - alert: FalconerBehind
        expr: falconer_behind_txns > 10000 unless falconer_behind_txns < ignoring (server) group_left rate(proposal_count[2m])
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Server {{ $labels.server }} is {{ $value }} transactions behind the leader"
          description: "Check that server's disk and its network connection to the leader."
      - alert: FalconerFilesLow
        expr: open_file_descriptor_count / max_file_descriptor_count > 0.9 and falconer_serving
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} uses more than 90% of its file descriptors"
          description: "New connections will fail at the limit. Raise LimitNOFILE, or find the client that leaks connections."
      - alert: FalconerConnectionsLow
        expr: num_alive_connections / falconer_connections_limit > 0.9
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has more than 90% of the connections that it accepts"
          description: "Raise LimitNOFILE, the memory limit or client.connections_max, or find the client that leaks connections."
      - alert: FalconerTreeLarge
        expr: falconer_memory_part_bytes{part="tree"} / ignoring (part) falconer_tree_limit_bytes > 0.9
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} uses more than 90% of its memory for the tree"
          description: "At the limit, the whole ensemble rejects writes that grow the tree. Delete nodes, or add memory."
      - alert: FalconerMemoryLow
        expr: falconer_client_memory_percent >= 80 or min_over_time(falconer_memory_bytes[4m]) / falconer_memory_limit_bytes > 0.95
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is running out of memory"
          description: "The server will soon delay large requests and close the largest connections. `falconer status` names the largest consumer."
      - alert: FalconerOutOfResources
        expr: falconer_disk_reserve_in_use > 0 or rate(falconer_io_shortages[2m]) > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has run out of disk space, descriptors or memory"
          description: "Writes are delayed or rejected. The server's log names the error."
      - alert: FalconerThreadSaturated
        expr: (rate(falconer_thread_busy_us[5m]) + rate(falconer_thread_cpu_wait_us[5m])) / 1e6 > 0.85
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Thread {{ $labels.thread }} of {{ $labels.instance }} is busy or waits for a CPU more than 85% of the time"
          description: "A shard limits its own clients; the sequencer and the apply stage limit all writes. `falconer top` shows the source of the load."
      - alert: FalconerSlowWrites
        expr: histogram_quantile(0.99, sum by (job, namespace, app_kubernetes_io_instance, le) (rate(falconer_request_seconds_bucket{operation=~"create|delete|set_.*|multi"}[5m]))) > 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "p99 write latency is above 1 s"
          description: "The dashboard's write stages show the cause: a slow disk, slow peers or overload."
      - alert: FalconerRefusesClients
        expr: rate(connection_rejected[5m]) + rate(falconer_sessions_refused[5m]) + rate(falconer_watches_refused[5m]) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is rejecting connections, sessions or watches"
          description: "The server's log names the limit, and `falconer top` identifies the clients."
      - alert: FalconerCertificateEnds
        expr: (falconer_certificate_days_left < 14 unless falconer_certificate_overdue == 0) or falconer_certificate_stale > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} needs a new certificate"
          description: "A certificate or one of its issuers has less than 14 days and a fifth of its lifetime left, or its replacement failed to load (see the log). Replacing it needs no restart."
      - alert: FalconerFeedHistoryShort
        expr: falconer_feed_history_seconds < 300 and falconer_feed_history_cut > 0 and falconer_feed_consumers > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The change feed on {{ $labels.instance }} retains only {{ $value | humanizeDuration }} of changes"
          description: "A consumer that is away for longer loses its position. Set feed.retention_s and raise feed.retention_mb, or free disk space; the log says which. See docs/recipes/events.md."
      - alert: FalconerSkipsChanges
        expr: digest_mismatches_count > 0 and falconer_serving
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} skipped committed changes that are inconsistent with its tree"
          description: "A leader proposed an invalid change, or this server's memory is corrupt. See docs/operating/troubleshooting.md."
      - alert: FalconerRepairedCorruption
        expr: falconer_tree_repairs > min_over_time(falconer_tree_repairs[1d])
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} found its tree corrupt and replaced it"
          description: "Test the machine's memory. `falconer status` shows the cause. See docs/operating/repair-a-corrupt-server.md."
      - alert: FalconerCorrupt
        expr: falconer_tree_corrupt > 0 or falconer_differing_peers > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} is corrupt or has different data than another server"
          description: "The servers cannot repair this by themselves. See docs/operating/repair-a-corrupt-server.md."
  # For `falconer backup --follow`, in the job "falconer-backup" or from the Helm chart.
  - name: falconer-backup
    rules:
      # A pod that cannot start has no target.
      - alert: FalconerBackupDown
        expr: |
          up{job="falconer-backup"} == 0 or up{app_kubernetes_io_name="falconer",app_kubernetes_io_component="backup"} == 0
          or (
            group by (job, namespace) (last_over_time(up{app_kubernetes_io_name="falconer",app_kubernetes_io_component="backup"}[1h]))
            unless on (job, namespace) up
          )
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "The continuous backup on {{ or $labels.instance $labels.job }} is not running"
          description: "New writes are not backed up. `systemctl status falconer-backup` or `kubectl logs` shows why it stopped."
      # A backup that keeps failing responds to only some scrapes.
      - alert: FalconerBackupLags
        expr: last_over_time(falconer_backup_lag_seconds[5m]) > 60
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "The continuous backup on {{ $labels.instance }} is {{ $value | humanizeDuration }} behind"
          description: "It reaches no server that can continue it, and its log names the cause. If the servers purge their log meanwhile, it will have a gap."
      - alert: FalconerBackupGap
        expr: falconer_backup_gaps_total > 0 unless falconer_backup_gaps_total == falconer_backup_gaps_total offset 1h
        labels: { severity: warning }
        annotations:
          summary: "The continuous backup on {{ $labels.instance }} has a new gap"
          description: "Points in the gap cannot be restored. `falconer verify` lists the ranges that can."
