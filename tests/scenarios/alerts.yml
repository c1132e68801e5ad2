# Cases for `promtool test rules`. Each case lists all alerts that fire.
rule_files: [../../docs/alerts.yml]
tests:
  - name: two healthy hosts on a VPN, with a short outage of the path
    interval: 1m
    input_series:
      - series: up{job="pontoon",instance="h1"}
        values: 1+0x20
      - series: pontoon_leader{job="pontoon",instance="h1"}
        values: 1+0x20
      - series: pontoon_leader_known{job="pontoon",instance="h1"}
        values: 1+0x20
      - series: pontoon_warnings{job="pontoon",instance="h1"}
        values: 1+0x20
      - series: pontoon_nodes{job="pontoon",instance="h1",state="ready"}
        values: 2+0x20
      - series: pontoon_raft_voters{job="pontoon",instance="h1"}
        values: 1+0x20
      - series: pontoon_raft_tolerated_voters{job="pontoon",instance="h1"}
        values: 0+0x20
      - series: pontoon_peer_path_narrow{job="pontoon",instance="h1",node="h2"}
        values: 1+0x20
      - series: pontoon_peer_path_mtu_bytes{job="pontoon",instance="h1",node="h2"}
        values: 1400+0x20
      - series: pontoon_peer_path_broken{job="pontoon",instance="h1",node="h2"}
        values: 0+0x19 1
      - series: pontoon_clear_packets_total{job="pontoon",instance="h1"}
        values: 7+0x20
      - series: pontoon_wal_sync_seconds_sum{job="pontoon",instance="h1"}
        values: 0+1x20
      - series: pontoon_wal_sync_seconds_count{job="pontoon",instance="h1"}
        values: 0+100x20
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: []

  - name: the first of two hosts is off
    interval: 1m
    input_series:
      - series: up{job="pontoon",instance="h1"}
        values: 0+0x20
      - series: pontoon_leader_known{job="pontoon",instance="h2"}
        values: 0+0x20
      - series: pontoon_verdict{job="pontoon",instance="h2",level="failure"}
        values: 1+0x20
      - series: pontoon_peer_host_up{job="pontoon",instance="h2",node="h1"}
        values: 0+0x20
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="PontoonDaemonDown"}', value: 1}
          - {labels: '{alertname="PontoonNoLeader"}', value: 1}
          - {labels: '{alertname="PontoonHostDown"}', value: 1}

  - name: one host is cut off from the leader only
    interval: 1m
    input_series:
      - series: pontoon_leader_known{job="pontoon",instance="h1"}
        values: 1+0x20
      - series: pontoon_leader_known{job="pontoon",instance="h2"}
        values: 0+0x20
      - series: pontoon_verdict{job="pontoon",instance="h2",level="failure"}
        values: 1+0x20
      - series: pontoon_missing_entries{job="pontoon",instance="h2"}
        values: 4+0x20
      - series: pontoon_peer_host_up{job="pontoon",instance="h2",node="h1"}
        values: 0+0x20
      - series: pontoon_peer_host_up{job="pontoon",instance="h3",node="h1"}
        values: 1+0x20
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="PontoonNodeFails"}', value: 1}
          - {labels: '{alertname="PontoonReplicaStuck"}', value: 1}

  - name: one of three voters is down
    interval: 1m
    input_series:
      - series: pontoon_leader{job="pontoon",instance="h1"}
        values: 1+0x20
      - series: pontoon_raft_voters{job="pontoon",instance="h1"}
        values: 3+0x20
      - series: pontoon_raft_tolerated_voters{job="pontoon",instance="h1"}
        values: 0+0x20
      - series: pontoon_warnings{job="pontoon",instance="h1"}
        values: 2+0x20
      - series: pontoon_nodes{job="pontoon",instance="h1",state="ready"}
        values: 2+0x20
      - series: pontoon_nodes{job="pontoon",instance="h1",state="down"}
        values: 1+0x20
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="PontoonQuorumAtRisk"}', value: 1}
          - {labels: '{alertname="PontoonWarnings"}', value: 1}

  - name: a single host has a warning, a slow disk and an empty service
    interval: 1m
    input_series:
      - series: pontoon_leader{job="pontoon",instance="h1"}
        values: 1+0x20
      - series: pontoon_raft_tolerated_voters{job="pontoon",instance="h1"}
        values: 0+0x20
      - series: pontoon_warnings{job="pontoon",instance="h1"}
        values: 1+0x20
      - series: pontoon_nodes{job="pontoon",instance="h1",state="ready"}
        values: 1+0x20
      - series: pontoon_wal_sync_seconds_sum{job="pontoon",instance="h1"}
        values: 0+2x20
      - series: pontoon_wal_sync_seconds_count{job="pontoon",instance="h1"}
        values: 0+10x20
      - series: pontoon_service_backends{job="pontoon",instance="h1",network="n",service="a",state="ready"}
        values: 0+0x20
      - series: pontoon_service_backends{job="pontoon",instance="h1",network="n",service="b",state="ready"}
        values: 1+0x20
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="PontoonWarnings"}', value: 1}
          - {labels: '{alertname="PontoonSlowDisk"}', value: 1}
          - {labels: '{alertname="PontoonServiceWithoutBackends"}', value: 1}

  - name: the underlay has faults
    interval: 1m
    input_series:
      - series: pontoon_peer_path_broken{job="pontoon",instance="h2",node="h3"}
        values: 1+0x20
      - series: pontoon_peer_path_narrow{job="pontoon",instance="h2",node="h1"}
        values: 0+0x5 1+0x15
      - series: pontoon_peer_path_mtu_bytes{job="pontoon",instance="h2",node="h1"}
        values: 1500+0x5 1400+0x15
      - series: pontoon_clear_packets_total{job="pontoon",instance="h2"}
        values: 0+1x20
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="PontoonPathBroken"}', value: 1}
          - {labels: '{alertname="PontoonPathNarrow"}', value: 1}
          - {labels: '{alertname="PontoonClearPackets"}', value: 1}
    alert_rule_test:
      - alertname: PontoonPathBroken
        eval_time: 1m
        exp_alerts:
          - exp_labels: {job: pontoon, instance: h2, node: h3, severity: critical}
            exp_annotations:
              summary: The containers of h2 do not reach h3
              description: Run pontoon doctor on both hosts.
