rule_files: [../alerts.yml]
tests:
  - interval: 1m
    input_series:
      - { series: 'kvorum_digest_diverged_index{instance="m1"}', values: 0x9 }
      - { series: 'kvorum_data_defect{instance="m1",kind="damaged"}', values: 1x9 }
      - { series: 'kvorum_digest_diverged_index{instance="m2"}', values: 17x9 }
      - { series: 'kvorum_data_defect{instance="m2",kind="damaged"}', values: 0x9 }
      - { series: 'kvorum_data_defect{instance="m3",kind="differs"}', values: 1 0x8 }
    alert_rule_test:
      - { eval_time: 1m, alertname: KvorumDataDefect }
      - eval_time: 3m
        alertname: KvorumDataDefect
        exp_alerts:
          - exp_labels: { instance: m1, severity: critical }
            exp_annotations: { summary: "m1 has data that is damaged, outdated or misplaced, or differs from a peer's; run etcdctl doctor." }
          - exp_labels: { instance: m2, severity: critical }
            exp_annotations: { summary: "m2 has data that is damaged, outdated or misplaced, or differs from a peer's; run etcdctl doctor." }
