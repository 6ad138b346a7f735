# Alert rules for Prometheus. The job is called falconer, as in README.md; `for` keeps restarts one by one silent.
groups:
  - name: falconer
    rules:
      - alert: FalconerDown
        expr: up{job="falconer"} == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          description: "The ensemble bears one failure less. See whether the process runs, and its log."
      - alert: FalconerNotServing
        expr: falconer_serving{job="falconer"} == 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} does not serve clients"
          description: "It loads its data, or follows no leader. `falconer status` says which."
      - alert: FalconerNoLeader
        expr: count(quorum_size{job="falconer"}) > 0 unless count(leader_uptime{job="falconer"}) > 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "Nobody leads: writes wait"
          description: "Start servers until a majority runs and reaches each other."
      - alert: FalconerSlowDisk
        expr: histogram_quantile(0.99, sum by (instance, le) (rate(falconer_log_write_seconds_bucket{job="falconer"}[5m]))) > 0.05
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "One log write in a hundred on {{ $labels.instance }} takes longer than 50 ms"
          description: "Every write of a client waits for it. `falconer doctor` times the disk."
      - alert: FalconerDiskFull
        expr: falconer_disk_free_bytes{job="falconer"} < 2 * 1024 * 1024 * 1024
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanize1024 }}B left on its disk"
          description: "When there is none, writes that need some are refused."
      - alert: FalconerBehind
        expr: falconer_behind_txns{job="falconer"} > 10000
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Server {{ $labels.server }} is {{ $value }} transactions behind the leader"
          description: "Its disk, or the network to it, is slow."
      - alert: FalconerFilesLow
        expr: open_file_descriptor_count{job="falconer"} / max_file_descriptor_count{job="falconer"} > 0.9
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has nearly all files open that it may have"
          description: "Soon nobody can connect. Raise LimitNOFILE, or see who does not close connections."
      - alert: FalconerSlowWrites
        expr: histogram_quantile(0.99, sum by (le) (rate(falconer_request_seconds_bucket{job="falconer",operation=~"create|delete|set_.*|multi"}[5m]))) > 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "One write in a hundred takes longer than a second"
          description: "The dashboard shows in which stage the time goes: a disk, the other servers, or more writes than there is room for."
      - alert: FalconerRefusesClients
        expr: rate(connection_rejected{job="falconer"}[5m]) + rate(falconer_sessions_refused{job="falconer"}[5m]) + rate(falconer_watches_refused{job="falconer"}[5m]) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} refuses clients that are too many or want too much"
          description: "Its log says which limit they meet, `falconer top` who they are."
      - alert: FalconerCertificateEnds
        expr: falconer_certificate_days_left{job="falconer"} < 14 or falconer_certificate_stale{job="falconer"} > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} needs a new certificate"
          description: "The one it shows to clients ends within two weeks, or the new one cannot be used: its log says why. No restart is needed."
      - alert: FalconerSkipsChanges
        expr: digest_mismatches_count{job="falconer"} > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has skipped committed changes that do not fit its tree"
          description: "A leader was wrong, or the memory of this server is. See docs/troubleshooting.md."
