# Prometheus alerts for any gorums application. See examples/deploy/README.md.
# An alert is critical if users are affected, and a warning if only redundancy is lost.
#
# The one-minute windows need a scrape interval of 15 s or less. If a target has its own `node` label,
# Prometheus renames the gorums label to `exported_node`, so the rules handle both.
#
# A flapping fault never lasts for a whole `for`. Alerts on `FAULT` therefore also match
#   count_over_time(FAULT[10m:15s]) > 8 and last_over_time(FAULT[2m])
# which means that it was present for more than two of the last ten minutes, and within the last two.
# After that much downtime, such an alert resolves two minutes after the fault ends.
groups:
  - name: gorums
    interval: 15s
    rules:
      # The jobs that run gorums servers. The rule refers to itself, so that it outlasts any outage.
      # The target label identifies servers that have never answered a scrape.
      - record: job:gorums_servers:seen
        expr: |
          group by (job) (
            up{gorums="server"} or last_over_time(gorums_server_connections[1d]) or last_over_time(raft_ready[1d])
            or last_over_time(job:gorums_servers:seen[1d])
          ) and on (job) up

      # `gorums_node_connected` is also 0 for unused and removed nodes. This keeps only the nodes
      # that are connected or were called recently. Alerts on it wait longer than its window.
      - record: node:gorums_node_connected:in_use
        expr: |
          gorums_node_connected == 1
          or (gorums_node_connected and rate(gorums_node_requests_offered_total[1m]) > 0)

      # Change the fraction if your quorums are not majorities.
      - record: configuration:gorums_node_connected:no_quorum
        expr: avg without (node, exported_node, address) (node:gorums_node_connected:in_use) <= 1 / 2

      # The methods that a server mostly fails. Other codes are routine answers, such as `NotFound`
      # for a missing key or `Aborted` for a lost ballot. A failed membership change affects no user.
      - record: method:gorums_server_requests:failing
        expr: |
          sum without (code) (rate(gorums_server_requests_total{
            code=~"Unavailable|ResourceExhausted|Internal|DataLoss|Unknown", method!~"gorums\\.Membership\\..*"
          }[1m]))
          / sum without (code) (rate(gorums_server_requests_total[1m]))
          > 1 / 2

      # Routine rejections also end a call as `incomplete`, so that outcome counts in only two cases:
      # a node is unreachable, and no server reports routine rejections for the method;
      # or the method's servers are not scraped, and none of its calls succeed.
      - record: method:gorums_client_calls:unexplained_incomplete
        expr: |
          (
            rate(gorums_client_calls_total{outcome="incomplete"}[1m])
            and on (job, instance, configuration) node:gorums_node_connected:in_use == 0
            unless on (method) rate(gorums_server_requests_total{
              code=~"NotFound|AlreadyExists|Aborted|FailedPrecondition|InvalidArgument|OutOfRange"
            }[1m]) > 0
          ) or (
            rate(gorums_client_calls_total{outcome="incomplete"}[1m])
            unless on (method) gorums_server_requests_total
            unless ignoring (outcome) rate(gorums_client_calls_total{outcome="ok"}[1m]) > 0
          )

      # These six use what the example programs report about themselves; `tso` exports the `raft_` metrics.
      # Substitute your application's.
      - record: instance:gorums:not_ready
        expr: |
          (storage_ready or raft_ready) == 0
          or (storage_disk_hung or raft_disk_hung) == 1
          or (storage_disk_missing or raft_disk_missing) == 1
      # The number of voting members, or 0 if the instance is not one of them.
      - record: instance:gorums:voters
        expr: storage_members or raft_voters
      # The threshold is the one at which `storage status` reports a full disk.
      - record: instance:gorums_disk:full
        expr: (storage_disk_free_bytes or raft_disk_free_bytes) < 32 * 1024 * 1024
      - record: instance:gorums_certificate:remaining_seconds
        expr: |
          (storage_certificate_expiry_timestamp_seconds or raft_certificate_expiry_timestamp_seconds) - time()
      # Peers accept an expired CA, which the `chain` metrics leave out.
      - record: instance:gorums_certificate:rejected
        expr: (storage_chain_expiry_timestamp_seconds or raft_chain_expiry_timestamp_seconds) <= time()
      - record: instance:gorums_tls_files:rejected
        expr: (storage_tls_files_rejected or raft_tls_files_rejected) == 1

      # Covers servers, and every job that has exported client metrics within the last day.
      - record: instance:gorums:down
        expr: up == 0 and on (job) (job:gorums_servers:seen or last_over_time(gorums_client_pending_calls[1d]))

      # The instances that do not count towards a majority, whatever the reason.
      - record: instance:gorums:impaired
        expr: |
          group by (job, instance) (
            instance:gorums:down
            or instance:gorums:not_ready
            or instance:gorums:voters == 0
            or configuration:gorums_node_connected:no_quorum
            or method:gorums_server_requests:failing
            or instance:gorums_disk:full
            or instance:gorums_certificate:rejected
          )

      # Targets are a poor count of the members, because service discovery drops deleted pods and lists
      # spare ones. They are used only if the servers do not report a count.
      - record: job:gorums_servers:working_fraction
        expr: |
          count by (job) (up and on (job) job:gorums_servers:seen unless on (job, instance) instance:gorums:impaired)
          / (
            max by (job) (instance:gorums:voters unless on (job, instance) instance:gorums:impaired)
            or count by (job) (up)
          )

      # Change the fraction if your service does not need a majority of its servers.
      # The second line covers a `tso` leader that rejects calls, for example because of its clock.
      - record: job:gorums_servers:down
        expr: |
          last_over_time(job:gorums_servers:seen[1d]) unless job:gorums_servers:working_fraction > 1 / 2
          or group by (job) (raft_leading == 1 and tso_serving == 0) unless on (job) tso_serving == 1

      - alert: GorumsServiceDown
        expr: |
          job:gorums_servers:down
          or count_over_time(job:gorums_servers:down[10m:15s]) > 8 and last_over_time(job:gorums_servers:down[2m])
        for: 90s
        labels: {severity: critical}
        annotations:
          summary: "No majority of the servers of {{ $labels.job }} is working"

      # A server that is cut off from a working majority only costs redundancy.
      - alert: GorumsQuorumLost
        expr: |
          configuration:gorums_node_connected:no_quorum
          unless on (job) (job:gorums_servers:seen unless job:gorums_servers:down)
        for: 90s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot reach a majority of its nodes"

      # Periodic calls to all nodes fail whenever one is down. The threshold, in calls per second,
      # ignores those; raise it to match your traffic. No user waits for a `storage` node's calls to its peers.
      - alert: GorumsCallsFailing
        expr: |
          sum without (outcome, type) (
            rate(gorums_client_calls_total{outcome=~"overloaded|deadline_exceeded"}[1m])
            or method:gorums_client_calls:unexplained_incomplete
          ) > 0.25
          unless on (job, instance, configuration) (
            gorums_node_connected{configuration="peers"} and on (job, instance) storage_ready
          )
        for: 90s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.method }} calls from {{ $labels.instance }} are failing"

      - alert: GorumsInstanceDown
        expr: |
          instance:gorums:down
          or count_over_time(instance:gorums:down[10m:15s]) > 8 and last_over_time(instance:gorums:down[2m])
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not answer scrapes"

      - alert: GorumsInstanceNotReady
        expr: |
          instance:gorums:not_ready
          or count_over_time(instance:gorums:not_ready[10m:15s]) > 8 and last_over_time(instance:gorums:not_ready[2m])
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is not ready: its /ready page says why"

      # Only a Raft leader keeps calling every peer.
      - alert: GorumsNodeUnreachable
        expr: node:gorums_node_connected:in_use == 0 or raft_peer_reachable == 0 and ignoring (peer) raft_leading == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot reach node {{ or $labels.peer $labels.exported_node $labels.node }}"

      - alert: GorumsRequestsFailing
        expr: method:gorums_server_requests:failing
        for: 90s
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} fails most {{ $labels.method }} requests"

      - alert: GorumsDiskFull
        expr: instance:gorums_disk:full
        for: 90s
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} is full"

      # Lower the threshold if your certificates are short-lived. An expired CA stays a warning,
      # because gorums peers still accept it, although plain gRPC clients may not.
      - alert: GorumsCertificateExpiring
        expr: instance:gorums_certificate:remaining_seconds < 14 * 24 * 60 * 60
        labels: {severity: warning}
        annotations:
          summary: "The certificate of {{ $labels.instance }} or its CA expires within 14 days, or has expired"

      # A node also rejects files that are only partly replaced, so allow time to finish.
      - alert: GorumsTlsFilesRejected
        expr: instance:gorums_tls_files:rejected
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The TLS files of {{ $labels.instance }} are unusable: run `status`, and fix them before any restart"

      # There is no `for`, because a single missed write may need repair.
      - alert: GorumsNodeMissedRequests
        expr: increase(gorums_node_requests_missed_total[2m]) > 0
        labels: {severity: info}
        annotations:
          summary: "Node {{ or $labels.exported_node $labels.node }} missed requests from {{ $labels.instance }}"

      - alert: GorumsNodeLagging
        expr: gorums_node_lagging == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ or $labels.exported_node $labels.node }} cannot keep up with {{ $labels.instance }}"

      # Counts the minutes with a reconnect; a restart accounts for one or two. A frozen node
      # accepts connections without ever becoming connected, and those do not count.
      - alert: GorumsNodeFlapping
        expr: |
          count_over_time((
            gorums_node_connections_total > gorums_node_connections_total offset 1m
            and max_over_time(gorums_node_connected[1m]) == 1
          )[15m:1m]) > 5
          and node:gorums_node_connected:in_use
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} keeps reconnecting to node {{ or $labels.exported_node $labels.node }}"
