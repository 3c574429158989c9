rule_files: [../alerts.yml]
tests:
  - name: repairs and recoveries are reported for an hour
    interval: 1m
    input_series:
      - series: kvorum_repair_last_timestamp_seconds{instance="m1",cause="damage"}
        values: 60x70
      - series: kvorum_recovery_last_timestamp_seconds{instance="m1"}
        values: 0x70
      - series: kvorum_recovery_last_timestamp_seconds{instance="m2"}
        values: 60x70
    alert_rule_test:
      - eval_time: 5m
        alertname: KvorumMemberRepaired
        exp_alerts:
          - exp_labels: { severity: warning, instance: m1, cause: damage }
            exp_annotations:
              summary: m1 has repaired its data from a peer after damage.
      - eval_time: 5m
        alertname: KvorumQuorumRecovered
        exp_alerts:
          - exp_labels: { severity: warning, instance: m2 }
            exp_annotations:
              summary: The cluster was recovered from m2, and may have lost writes.
      - eval_time: 65m
        alertname: KvorumMemberRepaired
      - eval_time: 65m
        alertname: KvorumQuorumRecovered
