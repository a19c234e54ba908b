rule_files: [../../../packaging/monitoring/alerts.yml]
evaluation_interval: 30s
tests:
  - interval: 1m
    input_series:
      - {series: 'fulmar_cluster_members{instance="a"}', values: 3x20}
      - {series: 'fulmar_cluster_members_heard{instance="a"}', values: 3 3 2x3 3x14}
      - {series: 'fulmar_cluster_shortage_copies{instance="a"}', values: 0 0 40x18}
      - {series: 'fulmar_cluster_writes_behind_total{instance="a"}', values: 0 0 7x18}
    promql_expr_test:
      - {expr: 'count by (alertname) (ALERTS{alertstate="firing"})', eval_time: 1m, exp_samples: []}
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 4m
        exp_samples:
          - {labels: '{alertname="FulmarMemberSilent"}', value: 1}
          - {labels: '{alertname="FulmarDataLost"}', value: 1}
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="FulmarCopiesMissing"}', value: 1}
