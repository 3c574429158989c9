rule_files: [../alerts.yml]
tests:
  - interval: 1m
    input_series:
      - { series: 'kvorum_certificate_expiry_days{instance="m1", file="a.pem"}', values: 31x20 }
      - { series: 'kvorum_certificate_expiry_days{instance="m2", file="b.pem"}', values: 29x20 }
      - { series: 'kvorum_certificate_expiry_days{instance="m3", file="c.pem"}', values: -1x20 }
    alert_rule_test:
      - eval_time: 10m
        alertname: KvorumCertificateExpiring
        exp_alerts:
          - exp_labels: { severity: warning, instance: m2, file: b.pem }
            exp_annotations: { summary: b.pem on m2 expires within 30 days. }
      - eval_time: 10m
        alertname: KvorumCertificateExpired
        exp_alerts:
          - exp_labels: { severity: critical, instance: m3, file: c.pem }
            exp_annotations: { summary: c.pem on m3 has expired. }
  - interval: 1m
    input_series:
      - { series: 'kvorum_disk_free_bytes{instance="m1"}', values: 20000000000-1000000x120 }
      - { series: 'kvorum_disk_free_bytes{instance="m2"}', values: 500000000x120 }
      - { series: 'kvorum_disk_free_bytes{instance="m3"}', values: 20000000000-20000000x120 }
    alert_rule_test:
      - eval_time: 90m
        alertname: KvorumLowDisk
        exp_alerts:
          - exp_labels: { severity: critical, instance: m2 }
            exp_annotations: { summary: The disk of m2 has less than 512 MiB left. }
      - eval_time: 90m
        alertname: KvorumDiskFullSoon
        exp_alerts:
          - exp_labels: { severity: warning, instance: m3 }
            exp_annotations: { summary: The disk of m3 fills up within a day. }
