rule_files:
  - ../alerts.yml
tests:
  - interval: 1m
    input_series:
      - { series: 'kvorum_backup_age_seconds{instance="healthy"}', values: 5+0x30 }
      - { series: 'kvorum_backup_age_seconds{instance="m1"}', values: 5+60x30 }
      - { series: 'kvorum_backup_base_age_seconds{instance="healthy"}', values: 86400+60x30 }
      - { series: 'kvorum_backup_base_age_seconds{instance="m1"}', values: 172800+60x30 }
      - { series: 'kvorum_backup_gaps_total{instance="healthy"}', values: 1+0x30 }
      - { series: 'kvorum_backup_gaps_total{instance="m1"}', values: 0+0x10 1+0x20 }
    alert_rule_test:
      - { alertname: KvorumBackupStale, eval_time: 4m, exp_alerts: [] }
      - alertname: KvorumBackupStale
        eval_time: 7m
        exp_alerts:
          - exp_labels: { severity: critical, instance: m1 }
            exp_annotations: { summary: The backup of m1 is over 5 minutes behind. }
      - alertname: KvorumBackupBaseOld
        eval_time: 30m
        exp_alerts:
          - exp_labels: { severity: warning, instance: m1 }
            exp_annotations: { summary: m1 has not uploaded a base for two days. }
      - alertname: KvorumBackupGap
        eval_time: 12m
        exp_alerts:
          - exp_labels: { severity: warning, instance: m1 }
            exp_annotations: { summary: m1 could not continue its backup chain. }
  - interval: 1m
    input_series:
      - { series: 'kvorum_backup_failures_total{instance="hiccup"}', values: 0+0x10 3+0x30 }
      # Restarts reset the counter and the age, but not this alert.
      - { series: 'kvorum_backup_failures_total{instance="m1"}', values: 0+6x12 _ 0+6x12 _ 0+6x12 }
    alert_rule_test:
      - { alertname: KvorumBackupFailing, eval_time: 20m, exp_alerts: [] }
      - alertname: KvorumBackupFailing
        eval_time: 35m
        exp_alerts:
          - exp_labels: { severity: warning, instance: m1 }
            exp_annotations: { summary: Backup requests of m1 have been failing for 30 minutes. }
  - interval: 30m
    input_series:
      - { series: 'kvorum_backup_failures_total{instance="hiccup"}', values: 0+0x10 3+0x20 }
      - { series: 'kvorum_backup_failures_total{instance="m1"}', values: 0+0.5x30 }
    alert_rule_test:
      - { alertname: KvorumBackupFailsRepeatedly, eval_time: 11h, exp_alerts: [] }
      - alertname: KvorumBackupFailsRepeatedly
        eval_time: 14h
        exp_alerts:
          - exp_labels: { severity: warning, instance: m1 }
            exp_annotations: { summary: Backup requests of m1 have failed at least every 90 minutes for 12 hours. }
  - interval: 1m
    input_series:
      # A request that hangs, or an object that is missing, counts as no failure.
      - { series: 'kvorum_backup_failing_seconds{instance="m1",request="check",cause="missing"}', values: 1+60x40 }
    alert_rule_test:
      - alertname: KvorumBackupFailing
        eval_time: 35m
        exp_alerts:
          - exp_labels: { severity: warning, instance: m1 }
            exp_annotations: { summary: Backup requests of m1 have been failing for 30 minutes. }
      - alertname: KvorumBackupDamaged
        eval_time: 2m
        exp_alerts:
          - exp_labels: { severity: critical, instance: m1 }
            exp_annotations: { summary: "The backup of m1 has lost or damaged objects, and no new base yet." }
  - interval: 1m
    input_series:
      - { series: 'kvorum_backup_earlier_cluster{instance="healthy"}', values: 0+0x5 }
      - { series: 'kvorum_backup_earlier_cluster{instance="m1"}', values: 1+0x5 }
    alert_rule_test:
      - alertname: KvorumEmptyBesideBackup
        eval_time: 1m
        exp_alerts:
          - exp_labels: { severity: critical, instance: m1 }
            exp_annotations: { summary: "The cluster of m1 was founded empty, but its backup has earlier data." }
