rule_files: [../alerts.yml]
tests:
  # A compaction has freed the space of m1, whose total size stays at its peak. The quota counts only what is in use.
  - interval: 1m
    input_series:
      - { series: 'etcd_server_quota_backend_bytes{instance="m1"}', values: 1000000x120 }
      - { series: 'etcd_mvcc_db_total_size_in_bytes{instance="m1"}', values: 1000001x120 }
      - { series: 'etcd_mvcc_db_total_size_in_use_in_bytes{instance="m1"}', values: 100000x120 }
      - { series: 'etcd_server_quota_backend_bytes{instance="m2"}', values: 1000000x120 }
      - { series: 'etcd_mvcc_db_total_size_in_use_in_bytes{instance="m2"}', values: 900000x120 }
      - { series: 'etcd_server_quota_backend_bytes{instance="m3"}', values: 1000000x120 }
      - { series: 'etcd_mvcc_db_total_size_in_use_in_bytes{instance="m3"}', values: 100000+1000x120 }
    alert_rule_test:
      - eval_time: 90m
        alertname: KvorumLowSpace
        exp_alerts:
          - exp_labels: { severity: warning, instance: m2 }
            exp_annotations: { summary: m2 uses over 80 % of its quota. }
      - eval_time: 90m
        alertname: KvorumFullSoon
        exp_alerts:
          - exp_labels: { severity: warning, instance: m3 }
            exp_annotations: { summary: m3 reaches its quota within a day. }
