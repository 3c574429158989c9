rule_files: [../alerts.yml]
tests:
  # Member c is gone from minute 11 on, and has no series of its own. Member d was removed. Only a has lost contact with e.
  - interval: 1m
    input_series:
      - { series: 'etcd_network_active_peers{job="k",instance="a",Local="a",Remote="c"}', values: 1x10 0x20 }
      - { series: 'etcd_network_active_peers{job="k",instance="b",Local="b",Remote="c"}', values: 1x10 0x20 }
      - { series: 'etcd_network_known_peers{job="k",instance="a",Local="a",Remote="c"}', values: 1x30 }
      - { series: 'etcd_network_active_peers{job="k",instance="a",Local="a",Remote="d"}', values: 0x30 }
      - { series: 'etcd_network_known_peers{job="k",instance="a",Local="a",Remote="d"}', values: 0x30 }
      - { series: 'etcd_network_active_peers{job="k",instance="a",Local="a",Remote="e"}', values: 0x30 }
      - { series: 'etcd_network_active_peers{job="k",instance="b",Local="b",Remote="e"}', values: 1x30 }
    alert_rule_test:
      - { eval_time: 15m, alertname: KvorumMemberUnreachable }
      - eval_time: 17m
        alertname: KvorumMemberUnreachable
        exp_alerts:
          - exp_labels: { job: k, Remote: c, severity: warning }
            exp_annotations: { summary: No peer in k reaches member c. }
      - eval_time: 17m
        alertname: KvorumLinkCut
        exp_alerts:
          - exp_labels: { job: k, instance: a, Local: a, Remote: e, severity: warning }
            exp_annotations: { summary: "a cannot reach member e, which others reach." }
  - interval: 1m
    input_series:
      - { series: 'kvorum_stepped_aside{instance="a",cause="full-disk"}', values: 0x4 1x5 0x5 }
      - { series: 'kvorum_stepped_aside{instance="a",cause="full-memory"}', values: 0x16 }
    alert_rule_test:
      - { eval_time: 4m, alertname: KvorumSteppedAside }
      - eval_time: 7m
        alertname: KvorumSteppedAside
        exp_alerts:
          - exp_labels: { instance: a, cause: full-disk, severity: critical }
            exp_annotations: { summary: "a has stepped aside (full-disk), and serves no clients." }
      - { eval_time: 13m, alertname: KvorumSteppedAside }
  - interval: 1m
    input_series:
      - { series: 'kvorum_condition{job="k",instance="a",quorum="working",space="enough"}', values: 1x4 stale }
      - { series: 'kvorum_condition{job="k",instance="a",quorum="stalled",space="full-but-needed"}', values: _x5 1x5 }
    alert_rule_test:
      - { eval_time: 4m, alertname: KvorumWritesHeld }
      - { eval_time: 4m, alertname: KvorumNoCommits }
      - eval_time: 7m
        alertname: KvorumWritesHeld
        exp_alerts:
          - exp_labels: { job: k, instance: a, quorum: stalled, space: full-but-needed, severity: critical }
            exp_annotations: { summary: "a is full, and the quorum needs it, so writes that add data fail." }
      - eval_time: 7m
        alertname: KvorumNoCommits
        exp_alerts:
          - exp_labels: { job: k, severity: critical }
            exp_annotations: { summary: "k has a leader, but no quorum stores new writes." }
