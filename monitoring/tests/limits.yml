rule_files: [../alerts.yml]
tests:
  - interval: 1m
    input_series:
      - { series: 'kvorum_memory_limit_bytes{instance="a"}', values: 100x20 }
      - { series: 'kvorum_memory_used_bytes{instance="a"}', values: 50x20 }
      - { series: 'kvorum_memory_reserved_bytes{instance="a"}', values: 35x20 }
      - { series: 'kvorum_memory_full_seconds{instance="a"}', values: 0x5 1+60x14 }
      - { series: 'kvorum_prefix_quota_used{instance="a",prefix="/a/",resource="keys"}', values: 80x5 81x14 }
      - { series: 'kvorum_prefix_quota_limit{instance="a",prefix="/a/",resource="keys"}', values: 100x20 }
      - { series: 'kvorum_quota_file_invalid{instance="a"}', values: 0x5 1x14 }
    alert_rule_test:
      - { eval_time: 6m, alertname: KvorumMemoryFull }
      - { eval_time: 6m, alertname: KvorumPrefixNearQuota }
      - { eval_time: 6m, alertname: KvorumQuotaFileInvalid }
      - eval_time: 15m
        alertname: KvorumLowMemory
        exp_alerts:
          - exp_labels: { instance: a, severity: warning }
            exp_annotations: { summary: "a needs over 70 % of its memory limit." }
      - eval_time: 15m
        alertname: KvorumMemoryFull
        exp_alerts:
          - exp_labels: { instance: a, severity: critical }
            exp_annotations: { summary: "a is out of memory, and holds back writes." }
      - eval_time: 15m
        alertname: KvorumPrefixNearQuota
        exp_alerts:
          - exp_labels: { instance: a, prefix: /a/, resource: keys, severity: warning }
            exp_annotations: { summary: "The prefix /a/ uses over 80 % of its keys on a." }
      - eval_time: 15m
        alertname: KvorumQuotaFileInvalid
        exp_alerts:
          - exp_labels: { instance: a, severity: warning }
            exp_annotations: { summary: "a cannot reload its quota file." }
