# Unit tests for `promtool test rules`. Each test lists every alert that fires.
# test_metrics.py has a table of whole-cluster states.
rule_files: [../alerts.yaml]
evaluation_interval: 15s
tests:
  - name: unused and removed nodes do not count against the quorum
    interval: 15s
    input_series:
      - {series: 'gorums_node_connected{node="1"}', values: '1x40'}
      - {series: 'gorums_node_requests_offered_total{node="1"}', values: '0+1x40'}
      - {series: 'gorums_node_connected{node="2"}', values: '1x40'}
      - {series: 'gorums_node_requests_offered_total{node="2"}', values: '7x40'}
      - {series: 'gorums_node_connected{node="3"}', values: '0x40'}
      - {series: 'gorums_node_requests_offered_total{node="3"}', values: '0+1x40'}
      - {series: 'gorums_node_connected{node="4"}', values: '0x40'}
      - {series: 'gorums_node_requests_offered_total{node="4"}', values: '7x40'}
      - {series: 'gorums_node_connected{node="5"}', values: '0x40'}
      - {series: 'gorums_node_requests_offered_total{node="5"}', values: '0x40'}
    promql_expr_test:
      - expr: &fired group by (alertname, job, method, node) (last_over_time(ALERTS{alertstate="firing"}[10m]))
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="GorumsNodeUnreachable", node="3"}', value: 1}

  - name: half of the nodes are not a majority
    interval: 15s
    input_series:
      - {series: 'gorums_node_connected{node="1"}', values: '1x40'}
      - {series: 'gorums_node_requests_offered_total{node="1"}', values: '0+1x40'}
      - {series: 'gorums_node_connected{node="2"}', values: '0x40'}
      - {series: 'gorums_node_requests_offered_total{node="2"}', values: '0+1x40'}
    promql_expr_test:
      - expr: *fired
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="GorumsNodeUnreachable", node="2"}', value: 1}
          - {labels: '{alertname="GorumsQuorumLost"}', value: 1}

  - name: a short outage is silent
    interval: 15s
    input_series:
      - {series: 'gorums_node_connected{node="1"}', values: '1x10 0x4 1x25'}
      - {series: 'gorums_node_requests_offered_total{node="1"}', values: '0+1x40'}
      - {series: 'up', values: '1x10 0x4 1x25'}
      - {series: 'gorums_server_connections', values: '1x40'}
      - {series: 'gorums_node_connections_total{node="1"}', values: '1x15 2x25'}
    promql_expr_test:
      - expr: *fired
        eval_time: 10m
        exp_samples: []

  - name: only gorums jobs are reported as down, even if no instance is left
    interval: 15s
    input_series:
      - {series: 'up{job="servers"}', values: '1 0x40'}
      - {series: 'up{job="clients"}', values: '1 0x40'}
      - {series: 'up{job="other"}', values: '1 0x40'}
      - {series: 'gorums_server_connections{job="servers"}', values: '1 stale'}
      - {series: 'gorums_client_pending_calls{job="clients"}', values: '1 stale'}
    promql_expr_test:
      - expr: *fired
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="GorumsInstanceDown", job="servers"}', value: 1}
          - {labels: '{alertname="GorumsServiceDown", job="servers"}', value: 1}
          - {labels: '{alertname="GorumsInstanceDown", job="clients"}', value: 1}

  - name: sustained failures alert, even if their series starts with a burst
    interval: 15s
    input_series:
      - {series: 'gorums_client_calls_total{method="A", outcome="overloaded"}', values: '_x10 500+15x30'}
      - {series: 'gorums_client_calls_total{method="B", outcome="incomplete"}', values: '0+15x40'}
      - {series: 'gorums_client_calls_total{method="C", outcome="deadline_exceeded"}', values: '0+15x40'}
      - {series: 'gorums_client_calls_total{method="Healthy", outcome="ok"}', values: '0+15x40'}
      - {series: 'gorums_client_calls_total{method="Periodic", outcome="incomplete"}', values: '0+2x40'}
      - {series: 'gorums_client_calls_total{method="Contended", outcome="incomplete"}', values: '0+15x40'}
      - {series: 'gorums_client_calls_total{method="Contended", outcome="ok"}', values: '0+15x40'}
    promql_expr_test:
      - expr: *fired
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="GorumsCallsFailing", method="A"}', value: 1}
          - {labels: '{alertname="GorumsCallsFailing", method="B"}', value: 1}
          - {labels: '{alertname="GorumsCallsFailing", method="C"}', value: 1}

  - name: one missed request alerts
    interval: 15s
    input_series:
      - {series: 'gorums_node_requests_missed_total{node="1"}', values: '0x20 1x20'}
      - {series: 'gorums_node_requests_missed_total{node="2"}', values: '7x40'}
    promql_expr_test:
      - expr: *fired
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="GorumsNodeMissedRequests", node="1"}', value: 1}

  - name: only sustained lag alerts
    interval: 15s
    input_series:
      - {series: 'gorums_node_lagging{node="1"}', values: '1x40'}
      - {series: 'gorums_node_lagging{node="2"}', values: '1x2 0x38'}
    promql_expr_test:
      - expr: *fired
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="GorumsNodeLagging", node="1"}', value: 1}

  - name: frequent reconnects alert, unless the node was removed
    interval: 15s
    input_series:
      - {series: 'gorums_node_connected{node="1"}', values: '1x40'}
      - {series: 'gorums_node_requests_offered_total{node="1"}', values: '0+1x40'}
      - {series: 'gorums_node_connected{node="2"}', values: '1x21 0x19'}
      - {series: 'gorums_node_requests_offered_total{node="2"}', values: '7x40'}
      - {series: 'gorums_node_connections_total{node="1"}', values: '0+1x40'}
      - {series: 'gorums_node_connections_total{node="2"}', values: '0+1x40'}
    promql_expr_test:
      - expr: *fired
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="GorumsNodeFlapping", node="1"}', value: 1}

  - name: a frozen node is not flapping, even after it resumes
    interval: 15s
    input_series:
      - {series: 'gorums_node_connected{node="1"}', values: '0x30 1x10'}
      - {series: 'gorums_node_connections_total{node="1"}', values: '0+2x30 61x10'}
    promql_expr_test:
      - expr: *fired
        eval_time: 10m
        exp_samples: []

  - name: summaries name the gorums node, even if the target has a node label
    interval: 15s
    input_series:
      - {series: 'gorums_node_lagging{instance="a", node="1"}', values: '1x8'}
      - {series: 'gorums_node_lagging{instance="b", node="worker", exported_node="2"}', values: '1x8'}
    alert_rule_test:
      - alertname: GorumsNodeLagging
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, node: "1"}
            exp_annotations: {summary: Node 1 cannot keep up with a}
          - exp_labels: {severity: warning, instance: b, node: worker, exported_node: "2"}
            exp_annotations: {summary: Node 2 cannot keep up with b}
