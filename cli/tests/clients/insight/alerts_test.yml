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
  - name: a pod dies, and the others remove it before they are scraped again
    interval: 1m
    input_series:
      - {series: 'up{job="cache-nodes", container="fulmar", instance="b"}', values: 1 0x20}
      - {series: 'fulmar_cluster_members{instance="a"}', values: 3 2x20}
      - {series: 'fulmar_cluster_members_heard{instance="a"}', values: 3 2x20}
      - {series: 'fulmar_cluster_elections_total{instance="a"}', values: 0 1x20}
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 4m
        exp_samples:
          - {labels: '{alertname="FulmarDown"}', value: 1}
          - {labels: '{alertname="FulmarMemberSilent"}', value: 1}
  - name: one of three nodes returns from a power cut, with an old snapshot
    interval: 1m
    input_series:
      - {series: 'fulmar_uptime_seconds{instance="a"}', values: 20+60x20}
      - {series: 'fulmar_cluster_members{instance="a"}', values: 3x20}
      - {series: 'fulmar_cluster_members_heard{instance="a"}', values: 1x5 3x15}
      - {series: 'fulmar_cluster_ready{instance="a"}', values: 0x5 1x15}
      - {series: 'fulmar_cluster_rolled_back_ranges_total{instance="a"}', values: 600x20}
      - {series: 'fulmar_cluster_lost_ranges_total{instance="a"}', values: 0x20}
      - {series: 'fulmar_cluster_writes_behind_total{instance="a"}', values: 0x20}
      - {series: 'fulmar_cluster_writes_given_up_total{instance="a"}', values: 0x20}
      - {series: 'fulmar_cluster_unmerged_keys_total{instance="a"}', values: 0x20}
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 2m
        exp_samples:
          - {labels: '{alertname="FulmarDataLost"}', value: 1}
          - {labels: '{alertname="FulmarMemberSilent"}', value: 1}
          - {labels: '{alertname="FulmarNoQuorum"}', value: 1}
      - {expr: 'ALERTS', eval_time: 15m, exp_samples: []}
  - name: a restart of the whole cluster counts an election, but loses no member
    interval: 1m
    input_series:
      - {series: 'fulmar_cluster_members{instance="a"}', values: 3x20}
      - {series: 'fulmar_cluster_members_heard{instance="a"}', values: 3x20}
      - {series: 'fulmar_cluster_elections_total{instance="a"}', values: 0x3 stale 1x15}
    promql_expr_test:
      - {expr: 'ALERTS', eval_time: 8m, exp_samples: []}
  - name: two failovers are not many
    interval: 1m
    input_series:
      - {series: 'fulmar_cluster_elections_total{instance="a"}', values: 5x40 7x20}
    promql_expr_test:
      - {expr: 'ALERTS{alertname="FulmarManyFailovers"}', eval_time: 45m30s, exp_samples: []}
