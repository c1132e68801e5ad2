# Alert rules for Prometheus. Each cluster needs its own job, with a name that begins with "pontoon".
groups:
  - name: pontoon
    rules:
      - alert: PontoonDaemonDown
        expr: up{job=~"pontoon.*"} == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "pontoond on {{ $labels.instance }} does not answer Prometheus"
          description: "Run systemctl status pontoond there."

      - alert: PontoonNoLeader
        expr: max by (job) (pontoon_leader_known) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The cluster has no leader, and rejects changes"
          description: "pontoon status names the cure."

      - alert: PontoonNodeFails
        expr: |
          pontoon_verdict{level="failure"} == 1
          unless on (job) max by (job) (pontoon_leader_known) == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} rejects changes, or cannot connect containers"
          description: "Run pontoon status there."

      - alert: PontoonHostDown
        expr: max by (job, node) (pontoon_peer_host_up) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "No node reaches {{ $labels.node }} or its containers"
          description: "Start the host, or repair its link."

      - alert: PontoonPathBroken
        expr: pontoon_peer_path_broken == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The containers of {{ $labels.instance }} do not reach {{ $labels.node }}"
          description: "Run pontoon doctor on both hosts."

      - alert: PontoonServiceWithoutBackends
        expr: max by (job, network, service) (pontoon_service_backends{state="ready"}) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Service {{ $labels.service }} has no ready backend"
          description: "pontoon service inspect shows the reasons."

      # A path that has always been narrow, such as a VPN, is no incident.
      - alert: PontoonPathNarrow
        expr: |
          pontoon_peer_path_narrow == 1
          and pontoon_peer_path_mtu_bytes < max_over_time(pontoon_peer_path_mtu_bytes[1d])
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The path MTU from {{ $labels.instance }} to {{ $labels.node }} has fallen"
          description: "pontoon status names the affected networks."

      - alert: PontoonQuorumAtRisk
        expr: pontoon_raft_tolerated_voters == 0 and pontoon_raft_voters > 1 and pontoon_leader == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The loss of one more voter stops all changes"
          description: "pontoon status names the missing voters."

      - alert: PontoonReplicaStuck
        expr: pontoon_missing_entries > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} receives no changes"
          description: "Run pontoon doctor there."

      - alert: PontoonSlowDisk
        expr: rate(pontoon_wal_sync_seconds_sum[5m]) / rate(pontoon_wal_sync_seconds_count[5m]) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "A sync of the log on {{ $labels.instance }} takes over 100 ms"
          description: "Move the data folder to a faster disk."

      - alert: PontoonClearPackets
        expr: increase(pontoon_clear_packets_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} drops plain packets of encrypted networks"
          description: "pontoon node inspect shows the sender."

      # The metric counts 1 for a cluster that tolerates no loss of a voter, such as two hosts.
      - alert: PontoonWarnings
        expr: |
          pontoon_warnings
          > (pontoon_raft_tolerated_voters == bool 0) * (sum without (state) (pontoon_nodes) > bool 1)
          and pontoon_leader == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The cluster has warnings"
          description: "pontoon status lists them."
