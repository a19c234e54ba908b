# Prometheus rules for the alerts in docs/tasks/watch.md. The scrape job must be named "fulmar", except with the Helm chart's ServiceMonitor.
groups:
  - name: fulmar
    rules:
      - alert: FulmarDown
        expr: up{job="fulmar"} == 0 or up{container="fulmar"} == 0
        for: 1m
        labels: {severity: critical}
        annotations: {summary: "{{ $labels.instance }} does not answer"}
      - alert: FulmarMemberSilent
        # With a quorum, a silent member is removed within a second.
        expr: |
          fulmar_cluster_members_heard < fulmar_cluster_members
          or (increase(fulmar_cluster_elections_total[10m]) > 0 and fulmar_cluster_members < max_over_time(fulmar_cluster_members[10m]))
        for: 10s
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }} has lost a member: a node or its network is gone"}
      - alert: FulmarCopiesMissing
        expr: fulmar_cluster_shortage_copies > 0
        # Longer than --rebuild-delay and a rebuild.
        for: 10m
        labels: {severity: critical}
        annotations: {summary: "{{ $value }} ranges have too few copies: another loss would cost data"}
      - alert: FulmarZoneAtRisk
        expr: fulmar_cluster_shortage_zones > 0
        for: 10m
        labels: {severity: warning}
        annotations: {summary: "{{ $value }} ranges have two copies in one zone"}
      - alert: FulmarDataLost
        # A loss that is counted before a node's first scrape shows no increase.
        expr: |
          increase(fulmar_cluster_lost_ranges_total[10m]) > 0
          or increase(fulmar_cluster_writes_behind_total[10m]) > 0
          or increase(fulmar_cluster_writes_given_up_total[10m]) > 0
          or increase(fulmar_cluster_rolled_back_ranges_total[10m]) > 0
          or increase(fulmar_cluster_unmerged_keys_total[10m]) > 0
          or (
            fulmar_cluster_lost_ranges_total + fulmar_cluster_writes_behind_total + fulmar_cluster_writes_given_up_total
            + fulmar_cluster_rolled_back_ranges_total + fulmar_cluster_unmerged_keys_total > 0
            and fulmar_uptime_seconds < 600
          )
        labels: {severity: critical}
        annotations: {summary: "A failover, partition or crash has lost data at {{ $labels.instance }}"}
      - alert: FulmarSnapshotFailed
        expr: increase(fulmar_snapshot_failures_total[1h]) > 0
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }} could not save: a restart would lose data"}
      - alert: FulmarNoQuorum
        # The last condition is for a restarted node, which does not serve until it has had a quorum.
        expr: |
          fulmar_cluster_provisional == 1
          or fulmar_cluster_refuses_writes == 1
          or (2 * fulmar_cluster_members_heard <= fulmar_cluster_members and fulmar_cluster_ready == 0)
        for: 10s
        labels: {severity: critical}
        annotations: {summary: "{{ $labels.instance }} cannot reach a quorum"}
      - alert: FulmarMemberUnreachable
        expr: fulmar_cluster_members_unreachable > 0
        for: 10s
        labels: {severity: critical}
        annotations: {summary: "{{ $labels.instance }} cannot connect to {{ $value }} members"}
      - alert: FulmarDetour
        expr: fulmar_cluster_detour > 0
        for: 1m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }} reaches {{ $labels.node }} only through another node"}
      - alert: FulmarReplicasBehind
        expr: fulmar_cluster_replication_lag_milliseconds > 1000
        for: 1m
        labels: {severity: warning}
        annotations: {summary: "A failover of {{ $labels.instance }} would lose {{ $value }} ms of writes"}
      - alert: FulmarManyFailovers
        # increase() extrapolates, so two failovers can count as slightly more than 2.
        expr: increase(fulmar_cluster_elections_total[30m]) > 2.5
        labels: {severity: warning}
        annotations: {summary: "Many failovers: unless machines have failed, CPUs or the network are overloaded"}
      - alert: FulmarHandOversAborted
        expr: changes(fulmar_cluster_aborted_hand_overs_total[30m]) > 2
        labels: {severity: warning}
        annotations: {summary: "Lagging replicas delay the moves of {{ $labels.instance }}"}
      - alert: FulmarNotReady
        expr: fulmar_cluster_ready == 0
        for: 10m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }} has not joined its cluster or not finished syncing"}
