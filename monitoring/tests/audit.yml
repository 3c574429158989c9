rule_files: [../alerts.yml]
tests:
  - interval: 1m
    input_series:
      - { series: 'kvorum_audit_log_lost_total{instance="m1"}', values: 7x20 }
      - { series: 'kvorum_audit_log_lost_total{instance="m2"}', values: 0x10 3x10 }
    alert_rule_test:
      - eval_time: 15m
        alertname: KvorumAuditLogLosesLines
        exp_alerts:
          - exp_labels: { severity: warning, instance: m2 }
            exp_annotations: { summary: m2 cannot write all lines of its audit log. }
