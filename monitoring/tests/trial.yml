rule_files: [../alerts.yml]
tests:
  - name: a trial alerts if it differs, or is no longer compared
    interval: 1m
    input_series:
      - { series: 'kvorum_trial_active{instance="voter"}', values: 0x240 }
      - { series: 'kvorum_trial_mismatch_revision{instance="voter"}', values: 0x240 }
      - { series: 'kvorum_trial_last_match_timestamp_seconds{instance="voter"}', values: 0x240 }
      - { series: 'kvorum_trial_active{instance="wrong"}', values: 1x240 }
      - { series: 'kvorum_trial_mismatch_revision{instance="wrong"}', values: 0x4 1234567x235 }
      - { series: 'kvorum_trial_last_match_timestamp_seconds{instance="wrong"}', values: 1x240 }
      - { series: 'kvorum_trial_active{instance="late"}', values: 1x240 }
      - { series: 'kvorum_trial_mismatch_revision{instance="late"}', values: 0x240 }
      - { series: 'kvorum_trial_last_match_timestamp_seconds{instance="late"}', values: 1x240 }
    alert_rule_test:
      - { alertname: KvorumTrialMismatch, eval_time: 4m, exp_alerts: [] }
      - alertname: KvorumTrialMismatch
        eval_time: 6m
        exp_alerts:
          - exp_labels: { severity: warning, instance: wrong }
            exp_annotations:
              summary: wrong is on trial, and differs from the voters at revision 1234567.
      - { alertname: KvorumTrialUncompared, eval_time: 3h, exp_alerts: [] }
      - alertname: KvorumTrialUncompared
        eval_time: 4h
        exp_alerts:
          - exp_labels: { severity: warning, instance: late }
            exp_annotations:
              summary: late is on trial, but has no recent comparison with the voters.
