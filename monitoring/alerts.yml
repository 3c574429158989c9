# Prometheus alert rules. The latency threshold of 0.1 s is the default --heartbeat-interval.
groups:
  - name: kvorum
    rules:
      - alert: KvorumNoLeader
        expr: etcd_server_has_leader == 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has no leader."
      - alert: KvorumAlarm
        expr: etcd_debugging_server_alarms > 0
        for: 0s
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} reports the alarm {{ $labels.alarm_type }}."
      - alert: KvorumMemberDown
        expr: up == 0 and on (job, instance) last_over_time(kvorum_build_info[1d])
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot be scraped."
      # A pod without a node is no scrape target, so only its peers can report it. Removed members are known as 0.
      - alert: KvorumMemberUnreachable
        expr: max by (job, Remote) (etcd_network_active_peers unless etcd_network_known_peers == 0) == 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "No peer in {{ $labels.job }} reaches member {{ $labels.Remote }}."
      - alert: KvorumLinkCut
        expr: etcd_network_active_peers == 0 and on (job, Remote) etcd_network_active_peers == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot reach member {{ $labels.Remote }}, which others reach."
      - alert: KvorumSteppedAside
        expr: kvorum_stepped_aside == 1
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has stepped aside ({{ $labels.cause }}), and serves no clients."
      - alert: KvorumWritesHeld
        expr: kvorum_condition{space="full-but-needed"} or kvorum_condition{memory="full-but-needed"}
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} is full, and the quorum needs it, so writes that add data fail."
      - alert: KvorumNoCommits
        expr: max by (job) (kvorum_condition{quorum="stalled"})
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.job }} has a leader, but no quorum stores new writes."
      - alert: KvorumUnstableLeadership
        expr: sum by (job) (resets(etcd_server_is_leader[15m])) >= 4
        for: 0s
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }} keeps changing its leader."
      - alert: KvorumDiskStalled
        expr: kvorum_disk_stalled == 1 or increase(kvorum_disk_stalls_total[10m]) > 2
        for: 15s
        labels:
          severity: warning
        annotations:
          summary: "The disk of {{ $labels.instance }} hangs."
      - alert: KvorumAuditLogLosesLines
        expr: increase(kvorum_audit_log_lost_total[10m]) > 0
        for: 0s
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot write all lines of its audit log."
      - alert: KvorumSlowCommits
        expr: histogram_quantile(0.99, sum by (job, instance, le) (rate(kvorum_commit_seconds_bucket[2m]))) > 0.1
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} commits slowly."
      - alert: KvorumSlowFollower
        expr: histogram_quantile(0.99, sum by (job, instance, To, le) (rate(kvorum_append_round_trip_seconds_bucket[2m]))) > 0.1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} waits for follower {{ $labels.To }}."
      - alert: KvorumJoinStuck
        expr: kvorum_admission_pending == 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot finish joining; its log says why."
      - alert: KvorumOtherHistory
        expr: time() - kvorum_other_history_timestamp_seconds < 120 and kvorum_other_history_timestamp_seconds > 0
        for: 0s
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has a peer with another history; run etcdctl doctor on all members."
      - alert: KvorumMemberReplaced
        expr: time() - kvorum_admission_timestamp_seconds{kind="replaced"} < 3600
        for: 0s
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} lost its data and rejoined under a new ID."
      - alert: KvorumMemberJoined
        expr: time() - kvorum_admission_timestamp_seconds{kind="joined"} < 3600
        for: 0s
        labels:
          severity: info
        annotations:
          summary: "{{ $labels.instance }} added itself to the cluster."
      - alert: KvorumDataDefect
        expr: max without (kind) (kvorum_data_defect or kvorum_digest_diverged_index) > 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has data that is damaged, outdated or misplaced, or differs from a peer's; run etcdctl doctor."
      - alert: KvorumMemberRepaired
        expr: time() - kvorum_repair_last_timestamp_seconds < 3600
        for: 0s
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has repaired its data from a peer after {{ $labels.cause }}."
      - alert: KvorumQuorumRecovered
        expr: time() - (kvorum_recovery_last_timestamp_seconds > 0) < 3600
        for: 0s
        labels:
          severity: warning
        annotations:
          summary: "The cluster was recovered from {{ $labels.instance }}, and may have lost writes."
      - alert: KvorumLowSpace
        expr: etcd_mvcc_db_total_size_in_use_in_bytes / (etcd_server_quota_backend_bytes > 0) > 0.8
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} uses over 80 % of its quota."
      - alert: KvorumFullSoon
        expr: predict_linear(etcd_mvcc_db_total_size_in_use_in_bytes[1h], 86400) > (etcd_server_quota_backend_bytes > 0)
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} reaches its quota within a day."
      - alert: KvorumLowDisk
        expr: kvorum_disk_free_bytes < 512 * 1024 * 1024
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "The disk of {{ $labels.instance }} has less than 512 MiB left."
      - alert: KvorumDiskFullSoon
        expr: predict_linear(kvorum_disk_free_bytes[1h], 86400) < 0
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "The disk of {{ $labels.instance }} fills up within a day."
      - alert: KvorumCertificateExpiring
        expr: kvorum_certificate_expiry_days >= 0 < 30
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.file }} on {{ $labels.instance }} expires within 30 days."
      - alert: KvorumCertificateExpired
        expr: kvorum_certificate_expiry_days < 0
        for: 0s
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.file }} on {{ $labels.instance }} has expired."
      - alert: KvorumTrialMismatch
        expr: kvorum_trial_mismatch_revision > 0
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} is on trial, and differs from the voters at revision {{ printf "%.0f" $value }}.'
      - alert: KvorumTrialUncompared
        expr: (kvorum_trial_active unless kvorum_trial_mismatch_revision > 0) * (time() - kvorum_trial_last_match_timestamp_seconds) > 10800
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is on trial, but has no recent comparison with the voters."
      - alert: KvorumBackupStale
        expr: kvorum_backup_age_seconds > 300
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The backup of {{ $labels.instance }} is over 5 minutes behind."
      - alert: KvorumBackupDamaged
        expr: max without (request, cause) (kvorum_backup_failing_seconds{cause="missing"}) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The backup of {{ $labels.instance }} has lost or damaged objects, and no new base yet."
      - alert: KvorumEmptyBesideBackup
        expr: kvorum_backup_earlier_cluster == 1
        for: 0s
        labels:
          severity: critical
        annotations:
          summary: "The cluster of {{ $labels.instance }} was founded empty, but its backup has earlier data."
      - alert: KvorumBackupBaseOld
        expr: kvorum_backup_base_age_seconds > 2 * 86400
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has not uploaded a base for two days."
      - alert: KvorumBackupFailing
        expr: increase(kvorum_backup_failures_total[5m]) > 0 or max without (request, cause) (kvorum_backup_failing_seconds) > 0
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "Backup requests of {{ $labels.instance }} have been failing for 30 minutes."
      - alert: KvorumBackupFailsRepeatedly
        expr: increase(kvorum_backup_failures_total[90m]) > 0
        for: 12h
        labels:
          severity: warning
        annotations:
          summary: "Backup requests of {{ $labels.instance }} have failed at least every 90 minutes for 12 hours."
      - alert: KvorumBackupGap
        expr: increase(kvorum_backup_gaps_total[1h]) > 0
        for: 0s
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} could not continue its backup chain."
      - alert: KvorumLowMemory
        expr: (kvorum_memory_used_bytes + kvorum_memory_reserved_bytes) / (kvorum_memory_limit_bytes > 0) > 0.7
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} needs over 70 % of its memory limit."
      - alert: KvorumMemoryFull
        expr: kvorum_memory_full_seconds > 30
        for: 0s
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} is out of memory, and holds back writes."
      - alert: KvorumPrefixNearQuota
        expr: kvorum_prefix_quota_used / kvorum_prefix_quota_limit > 0.8
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The prefix {{ $labels.prefix }} uses over 80 % of its {{ $labels.resource }} on {{ $labels.instance }}."
      - alert: KvorumQuotaFileInvalid
        expr: kvorum_quota_file_invalid == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot reload its quota file."
      - alert: KvorumOverloaded
        expr: increase(kvorum_overload_refused_total[5m]) > 0
        for: 0s
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} refuses requests for lack of memory."
