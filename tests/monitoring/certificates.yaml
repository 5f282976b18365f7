# As alerts.yaml, for what takes months.
rule_files: [../../deploy/monitoring/alerts.yaml]
evaluation_interval: 1h
tests:
  - name: certificates of 160 hours, 14, 30 and 90 days; the first three are renewed in time
    interval: 1h
    input_series:
      - {series: 'pontoon_certificate_expiry_timestamp_seconds{job="pontoon",instance="a",name="hours",serial="1"}', values: '576000x106 stale'}
      - {series: 'pontoon_certificate_expiry_timestamp_seconds{job="pontoon",instance="a",name="hours",serial="2"}', values: '_x106 957600x106 stale'}
      - {series: 'pontoon_certificate_expiry_timestamp_seconds{job="pontoon",instance="a",name="fortnight",serial="1"}', values: '1209600x224 stale'}
      - {series: 'pontoon_certificate_expiry_timestamp_seconds{job="pontoon",instance="a",name="month",serial="1"}', values: '2592000x480 stale'}
      - {series: 'pontoon_certificate_expiry_timestamp_seconds{job="pontoon",instance="a",name="quarter",serial="1"}', values: '7776000x2160'}
    alert_rule_test:
      - {eval_time: 4d, alertname: PontoonCertificateExpires, exp_alerts: []}
      - {eval_time: 8d, alertname: PontoonCertificateExpires, exp_alerts: []}
      - {eval_time: 9d, alertname: PontoonCertificateExpires, exp_alerts: []}
      - {eval_time: 82d, alertname: PontoonCertificateExpires, exp_alerts: []}
      - eval_time: 84d
        alertname: PontoonCertificateExpires
        exp_alerts:
          - exp_labels: {severity: critical, name: quarter}
            exp_annotations:
              summary: The certificate quarter expires within a week
              action: "`pontoon certificate list` shows the result of the last renewal attempt."

  - name: a certificate of 160 hours that is not renewed
    interval: 1h
    input_series:
      - {series: 'pontoon_certificate_expiry_timestamp_seconds{job="pontoon",instance="a",name="hours",serial="1"}', values: '576000x160'}
    alert_rule_test:
      - {eval_time: 5d, alertname: PontoonCertificateExpires, exp_alerts: []}
      - eval_time: 150h
        alertname: PontoonCertificateExpires
        exp_alerts:
          - exp_labels: {severity: critical, name: hours}
            exp_annotations:
              summary: The certificate hours expires within a week
              action: "`pontoon certificate list` shows the result of the last renewal attempt."
