# For `promtool test rules`: an ensemble in which everything is wrong, and the alerts that say so after a while.
rule_files: [../../docs/monitoring/alerts.yml]
# Shorter than the scrape interval, so that most evaluations see an old sample.
evaluation_interval: 15s
tests:
  - interval: 1m
    input_series:
      - { series: 'up{job="falconer",instance="a"}', values: "0x30" }
      - { series: 'falconer_serving{job="falconer",instance="b"}', values: "0x30" }
      - { series: 'falconer_problems{job="falconer",instance="b",state="outage"}', values: "1x30" }
      - { series: 'falconer_problems{job="falconer",instance="b",state="warning"}', values: "1x30" }
      - { series: 'falconer_recent_refusals{job="falconer",instance="b"}', values: "5x30" }
      - { series: 'quorum_size{job="falconer",instance="b"}', values: "3x30" }
      - { series: 'falconer_log_write_seconds_bucket{job="falconer",instance="b",le="0.05"}', values: "0+1x30" }
      - { series: 'falconer_log_write_seconds_bucket{job="falconer",instance="b",le="0.1"}', values: "0+100x30" }
      - { series: 'falconer_log_write_seconds_bucket{job="falconer",instance="b",le="+Inf"}', values: "0+100x30" }
      - { series: 'falconer_disk_free_bytes{job="falconer",instance="b"}', values: "1000x30" }
      - { series: 'falconer_behind_txns{job="falconer",instance="b",server="1"}', values: "20000x30" }
      - { series: 'open_file_descriptor_count{job="falconer",instance="b"}', values: "1000x30" }
      - { series: 'max_file_descriptor_count{job="falconer",instance="b"}', values: "1024x30" }
      - { series: 'falconer_request_seconds_bucket{job="falconer",instance="b",operation="set_data",le="1.0"}', values: "0+1x30" }
      - { series: 'falconer_request_seconds_bucket{job="falconer",instance="b",operation="set_data",le="2.0"}', values: "0+100x30" }
      - { series: 'falconer_request_seconds_bucket{job="falconer",instance="b",operation="set_data",le="+Inf"}', values: "0+100x30" }
      - { series: 'num_alive_connections{job="falconer",instance="b"}', values: "95x30" }
      - { series: 'falconer_connections_limit{job="falconer",instance="b"}', values: "100x30" }
      - { series: 'falconer_memory_part_bytes{job="falconer",instance="b",part="tree"}', values: "95x30" }
      - { series: 'falconer_tree_limit_bytes{job="falconer",instance="b"}', values: "100x30" }
      - { series: 'falconer_memory_bytes{job="falconer",instance="b"}', values: "99x30" }
      - { series: 'falconer_memory_limit_bytes{job="falconer",instance="b"}', values: "100x30" }
      - { series: 'falconer_disk_reserve_in_use{job="falconer",instance="b"}', values: "1x30" }
      - { series: 'falconer_thread_busy_us{job="falconer",instance="b",thread="pipeline"}', values: "0+48000000x30" }
      - { series: 'falconer_thread_cpu_wait_us{job="falconer",instance="b",thread="pipeline"}', values: "0+6000000x30" }
      - { series: 'connection_rejected{job="falconer",instance="b"}', values: "0+10x30" }
      - { series: 'falconer_sessions_refused{job="falconer",instance="b"}', values: "0x30" }
      - { series: 'falconer_watches_refused{job="falconer",instance="b"}', values: "0x30" }
      - { series: 'falconer_certificate_days_left{job="falconer",instance="b"}', values: "9x30" }
      - { series: 'falconer_start_time_seconds{job="falconer",instance="b"}', values: "0+60x30" }
      - { series: 'falconer_feed_history_seconds{job="falconer",instance="b"}', values: "60x30" }
      - { series: 'falconer_feed_history_cut{job="falconer",instance="b"}', values: "1x30" }
      - { series: 'falconer_feed_consumers{job="falconer",instance="b"}', values: "2x30" }
      - { series: 'digest_mismatches_count{job="falconer",instance="b"}', values: "1x30" }
      - { series: 'falconer_tree_repairs{job="falconer",instance="b"}', values: "0x10 1x20" }
      - { series: 'falconer_peers_with_other_settings{job="falconer",instance="b"}', values: "1x30" }
      - { series: 'falconer_differing_peers{job="falconer",instance="b"}', values: "1x30" }
      - { series: 'up{job="falconer-backup",instance="c"}', values: "0x30" }
      - { series: 'falconer_backup_lag_seconds{job="falconer-backup",instance="d"}', values: "0+60x30" }
      - { series: 'falconer_backup_gaps_total{job="falconer-backup",instance="d"}', values: "0x10 1x20" }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples:
          - { labels: '{alertname="FalconerOutage"}', value: 1 }
          - { labels: '{alertname="FalconerUnhealthy"}', value: 1 }
          - { labels: '{alertname="FalconerDegraded"}', value: 1 }
          - { labels: '{alertname="FalconerSettingsDiffer"}', value: 1 }
          - { labels: '{alertname="FalconerClientsLockedOut"}', value: 1 }
          - { labels: '{alertname="FalconerDown"}', value: 1 }
          - { labels: '{alertname="FalconerCrashLoop"}', value: 1 }
          - { labels: '{alertname="FalconerNotServing"}', value: 1 }
          - { labels: '{alertname="FalconerNoLeader"}', value: 1 }
          - { labels: '{alertname="FalconerSlowDisk"}', value: 1 }
          - { labels: '{alertname="FalconerDiskFull"}', value: 1 }
          - { labels: '{alertname="FalconerBehind"}', value: 1 }
          - { labels: '{alertname="FalconerFilesLow"}', value: 1 }
          - { labels: '{alertname="FalconerConnectionsLow"}', value: 1 }
          - { labels: '{alertname="FalconerTreeLarge"}', value: 1 }
          - { labels: '{alertname="FalconerMemoryLow"}', value: 1 }
          - { labels: '{alertname="FalconerOutOfResources"}', value: 1 }
          - { labels: '{alertname="FalconerThreadSaturated"}', value: 1 }
          - { labels: '{alertname="FalconerSlowWrites"}', value: 1 }
          - { labels: '{alertname="FalconerRefusesClients"}', value: 1 }
          - { labels: '{alertname="FalconerCertificateEnds"}', value: 1 }
          - { labels: '{alertname="FalconerFeedHistoryShort"}', value: 1 }
          - { labels: '{alertname="FalconerSkipsChanges"}', value: 1 }
          - { labels: '{alertname="FalconerRepairedCorruption"}', value: 1 }
          - { labels: '{alertname="FalconerCorrupt"}', value: 1 }
          - { labels: '{alertname="FalconerBackupDown"}', value: 1 }
          - { labels: '{alertname="FalconerBackupLags"}', value: 1 }
          - { labels: '{alertname="FalconerBackupGap"}', value: 1 }
  - name: a total outage pages within two minutes, and still does when the targets disappear
    interval: 1m
    input_series:
      - { series: 'up{job="falconer",instance="a"}', values: "1x4 0x4 stale" }
      - { series: 'falconer_serving{job="falconer",instance="a"}', values: "1x4 stale" }
    promql_expr_test:
      - { expr: &pages 'count(ALERTS{alertstate="firing",severity="critical"})', eval_time: 4m, exp_samples: [] }
      - { expr: *pages, eval_time: 6m, exp_samples: [{ labels: "{}", value: 1 }] }
      - { expr: *pages, eval_time: 20m, exp_samples: [{ labels: "{}", value: 1 }] }
  - name: two standalone servers
    interval: 1m
    input_series:
      - { series: 'falconer_serving{job="falconer",instance="a"}', values: "1x4" }
      - { series: 'falconer_serving{job="falconer",instance="b"}', values: "1x4" }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 2m
        exp_samples: [{ labels: '{alertname="FalconerSplitBrain"}', value: 1 }]
  - name: a failed scrape does not delay a page
    interval: 15s
    input_series:
      - { series: 'falconer_serving{job="falconer",instance="a"}', values: "1x3 stale 1x4" }
      - { series: 'falconer_recent_refusals{job="falconer",instance="a"}', values: "5x3 stale 5x4" }
      - { series: 'falconer_problems{job="falconer",instance="a",state="outage"}', values: "1x3 stale 1x4" }
    promql_expr_test:
      - { expr: *pages, eval_time: 75s, exp_samples: [{ labels: "{}", value: 2 }] }
