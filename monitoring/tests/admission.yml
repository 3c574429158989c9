rule_files: [../alerts.yml]
tests:
  - interval: 1m
    input_series:
      - { series: 'kvorum_admission_pending{instance="m1"}', values: 1x70 }
      - { series: 'kvorum_admission_pending{instance="m2"}', values: 1x3 0x66 }
      - { series: 'kvorum_admission_timestamp_seconds{instance="m2",kind="replaced"}', values: 60x70 }
      - { series: 'kvorum_admission_timestamp_seconds{instance="m3",kind="joined"}', values: 60x70 }
      - { series: 'kvorum_other_history_timestamp_seconds{instance="m1"}', values: 0x70 }
      - { series: 'kvorum_other_history_timestamp_seconds{instance="m2"}', values: 30x70 }
    alert_rule_test:
      - eval_time: 1m
        alertname: KvorumOtherHistory
        exp_alerts:
          - exp_labels: { instance: m2, severity: critical }
            exp_annotations: { summary: m2 has a peer with another history; run etcdctl doctor on all members. }
      - { eval_time: 3m, alertname: KvorumOtherHistory }
      - { eval_time: 9m, alertname: KvorumJoinStuck }
      - eval_time: 11m
        alertname: KvorumJoinStuck
        exp_alerts:
          - exp_labels: { instance: m1, severity: warning }
            exp_annotations: { summary: m1 cannot finish joining; its log says why. }
      - eval_time: 2m
        alertname: KvorumMemberReplaced
        exp_alerts:
          - exp_labels: { instance: m2, kind: replaced, severity: warning }
            exp_annotations: { summary: m2 lost its data and rejoined under a new ID. }
      - eval_time: 2m
        alertname: KvorumMemberJoined
        exp_alerts:
          - exp_labels: { instance: m3, kind: joined, severity: info }
            exp_annotations: { summary: m3 added itself to the cluster. }
      - { eval_time: 65m, alertname: KvorumMemberReplaced }
      - { eval_time: 65m, alertname: KvorumMemberJoined }
