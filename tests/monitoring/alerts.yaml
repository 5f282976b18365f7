# What `promtool test rules` holds deploy/monitoring/alerts.yaml to: each alert fires when it should, and is silent beside that.
rule_files: [../../deploy/monitoring/alerts.yaml]
evaluation_interval: 15s
tests:
  - name: one of three peers dies, another one restarts
    interval: 15s
    input_series:
      - {series: 'up{job="pontoon",instance="a"}', values: '1x8 0x40'}
      - {series: 'up{job="pontoon",instance="b"}', values: '1x20 0x1 1x40'}
      - {series: 'up{job="pontoon",instance="c"}', values: '1x60'}
      - {series: 'pontoon_cluster_peers{job="pontoon",instance="c"}', values: '3x60'}
      - {series: 'pontoon_cluster_leader{job="pontoon",instance="a"}', values: '1x8 stale'}
      - {series: 'pontoon_cluster_leader{job="pontoon",instance="b"}', values: '0x60'}
      - {series: 'pontoon_cluster_leader{job="pontoon",instance="c"}', values: '0x9 1x50'}
    alert_rule_test:
      - eval_time: 10m
        alertname: PontoonPeerDown
        exp_alerts:
          - exp_labels: {severity: warning, job: pontoon, instance: a}
            exp_annotations:
              summary: a does not respond
              action: The other peers keep serving. Restart it; with half of the peers down, the configuration cannot be changed.
      - {eval_time: 10m, alertname: PontoonDoesNotAnswer, exp_alerts: []}
      - {eval_time: 10m, alertname: PontoonPeerMissing, exp_alerts: []}
      - {eval_time: 10m, alertname: PontoonHasNoLeader, exp_alerts: []}

  - name: one site fails, another is in maintenance, and a webhook fails
    interval: 1m
    input_series:
      - {series: 'pontoon_problem_info{job="pontoon",instance="a",kind="site_failing",name="shop@file",site="shop.example"}', values: '1x30'}
      - {series: 'pontoon_problem_info{job="pontoon",instance="b",kind="site_failing",name="shop@file",site="shop.example"}', values: '1x30'}
      - {series: 'pontoon_problem_info{job="pontoon",instance="a",kind="maintenance",name="blog@file",site="blog.example"}', values: '1x30'}
      - {series: 'pontoon_problem_info{job="pontoon",instance="a",kind="webhook_failing",name="chat"}', values: '1x30'}
    alert_rule_test:
      - eval_time: 2m
        alertname: PontoonSiteFails
        exp_alerts:
          - exp_labels: {severity: critical, name: shop@file, site: shop.example}
            exp_annotations:
              summary: shop.example fails its requests
              action: "`pontoon problems` shows the cause and the remedy for shop@file."
      - eval_time: 20m
        alertname: PontoonProblem
        exp_alerts:
          - exp_labels: {severity: warning, kind: webhook_failing, name: chat}
            exp_annotations:
              summary: "webhook_failing: chat"
              action: "`pontoon problems` shows the cause and the remedy."

  - name: a rollout ends with different token files
    interval: 1m
    input_series:
      - {series: 'pontoon_cluster_problems{job="pontoon",instance="a",kind="tokens"}', values: '1x30'}
      - {series: 'pontoon_cluster_problems{job="pontoon",instance="a",kind="entry_points"}', values: '1x5 0x25'}
    alert_rule_test:
      - eval_time: 20m
        alertname: PontoonPeersDiffer
        exp_alerts:
          - exp_labels: {severity: warning, kind: tokens}
            exp_annotations:
              summary: Peers differ in their tokens
              action: "`pontoon cluster status` names them. Deploy the same files to all peers."

  - name: all peers die
    interval: 15s
    input_series:
      - {series: 'up{job="pontoon",instance="a"}', values: '1x8 0x40'}
      - {series: 'up{job="pontoon",instance="b"}', values: '1x8 0x40'}
      - {series: 'pontoon_cluster_leader{job="pontoon",instance="a"}', values: '1x8 stale'}
      - {series: 'pontoon_cluster_leader{job="pontoon",instance="b"}', values: '0x8 stale'}
    alert_rule_test:
      - {eval_time: 2m, alertname: PontoonDoesNotAnswer, exp_alerts: []}
      - eval_time: 5m
        alertname: PontoonDoesNotAnswer
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: No peer responds
              action: No traffic is served, or Prometheus cannot reach the peers. Restart them; configuration changes need a majority.

  - name: Kubernetes names the targets, and a pod is gone with its target
    interval: 15s
    input_series:
      - {series: 'up{job="pontoon",instance="a"}', values: '1x8 stale'}
      - {series: 'up{job="pontoon",instance="b"}', values: '1x60'}
      - {series: 'up{job="pontoon",instance="c"}', values: '1x60'}
      - {series: 'pontoon_cluster_peers{job="pontoon",instance="b"}', values: '3x60'}
    alert_rule_test:
      - {eval_time: 5m, alertname: PontoonPeerMissing, exp_alerts: []}
      - eval_time: 10m
        alertname: PontoonPeerMissing
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: Of 3 peers at least one is missing
              action: "`pontoon cluster status` shows which one. Restart it, or remove it: `pontoon cluster remove NAME`."

  - name: no leader, and later a peer that hears nothing
    interval: 15s
    input_series:
      - {series: 'pontoon_cluster_leader{job="pontoon",instance="a"}', values: '0x20 1x60'}
      - {series: 'pontoon_cluster_leader{job="pontoon",instance="b"}', values: '0x80'}
      - {series: 'pontoon_cluster_commit_index{job="pontoon",instance="a"}', values: '34x40 35x40'}
      - {series: 'pontoon_cluster_applied_index{job="pontoon",instance="a"}', values: '34x40 35x40'}
      - {series: 'pontoon_cluster_applied_index{job="pontoon",instance="b"}', values: '34x80'}
      - {series: 'pontoon_cluster_failed{job="pontoon",instance="a"}', values: '0x80'}
      - {series: 'pontoon_cluster_failed{job="pontoon",instance="b"}', values: '0x40 1x40'}
    alert_rule_test:
      - {eval_time: 10m, alertname: PontoonPeerHearsNoNews, exp_alerts: []}
      - eval_time: 12m
        alertname: PontoonPeerHearsNoNews
        exp_alerts:
          - exp_labels: {severity: warning, job: pontoon, instance: b}
            exp_annotations:
              summary: b receives no updates
              action: "`pontoon cluster status` shows the cause, such as a full disk. It keeps serving its last configuration."
      - eval_time: 2m
        alertname: PontoonHasNoLeader
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: The cluster has no leader
              action: Traffic flows, but the configuration cannot be changed and no certificate is renewed. Restart peers until a majority is running.
      - {eval_time: 8m, alertname: PontoonHasNoLeader, exp_alerts: []}
      - {eval_time: 12m, alertname: PontoonPeerIsBehind, exp_alerts: []}
      - eval_time: 15m
        alertname: PontoonPeerIsBehind
        exp_alerts:
          - exp_labels: {severity: warning, job: pontoon, instance: b}
            exp_annotations: {summary: b serves an old configuration, action: Check its disk and its network connection to the leader.}

  - name: all peers have the same disabled object, and one of them does not reach a server
    interval: 15s
    input_series:
      - {series: 'pontoon_plan_disabled_objects{job="pontoon",instance="a"}', values: '1x60'}
      - {series: 'pontoon_plan_disabled_objects{job="pontoon",instance="b"}', values: '1x60'}
      - {series: 'traefik_service_server_up{job="pontoon",instance="a",service="shop@file",url="http://one"}', values: '0x60'}
      - {series: 'traefik_service_server_up{job="pontoon",instance="b",service="shop@file",url="http://one"}', values: '1x60'}
      - {series: 'traefik_service_server_up{job="pontoon",instance="a",service="shop@file",url="http://two"}', values: '0x60'}
      - {series: 'traefik_service_server_up{job="pontoon",instance="b",service="shop@file",url="http://two"}', values: '0x60'}
    alert_rule_test:
      - eval_time: 10m
        alertname: PontoonObjectsDisabled
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: 1 objects of the configuration are disabled
              action: The log, `/api` and the dashboard show which, and why.
      - eval_time: 10m
        alertname: PontoonServerDown
        exp_alerts:
          - exp_labels: {severity: warning, service: shop@file, url: http://two}
            exp_annotations:
              summary: http://two of shop@file fails its health check
              action: The other servers of the service receive its requests. Check its log.

  - name: a quiet site with three errors in six minutes
    interval: 15s
    input_series:
      - {series: 'traefik_entrypoint_requests_total{job="pontoon",instance="a",entrypoint="web",code="200"}', values: '0+0.25x80'}
      - {series: 'traefik_entrypoint_requests_total{job="pontoon",instance="a",entrypoint="web",code="502"}', values: '0x20 1x11 2x11 3x40'}
    alert_rule_test:
      - {eval_time: 11m, alertname: PontoonManyErrors, exp_alerts: []}

  - name: a tenth of all requests fails
    interval: 15s
    input_series:
      - {series: 'traefik_entrypoint_requests_total{job="pontoon",instance="a",entrypoint="web",code="200"}', values: '0+150x80'}
      - {series: 'traefik_entrypoint_requests_total{job="pontoon",instance="a",entrypoint="web",code="502"}', values: '0x20 0+17x60'}
    alert_rule_test:
      - {eval_time: 5m, alertname: PontoonManyErrors, exp_alerts: []}
      - eval_time: 19m
        alertname: PontoonManyErrors
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: 1.133 requests per second fail with a 5xx status
              action: The access log shows the router and the server.

  - name: a wrong clock
    interval: 15s
    input_series:
      - {series: 'pontoon_cluster_clock_skew_seconds{job="pontoon",instance="a"}', values: '0x20 90x20'}
      - {series: 'pontoon_cluster_clock_skew_seconds{job="pontoon",instance="b"}', values: '0x40'}
    alert_rule_test:
      - {eval_time: 4m, alertname: PontoonClockIsWrong, exp_alerts: []}
      - eval_time: 7m
        alertname: PontoonClockIsWrong
        exp_alerts:
          - exp_labels: {severity: warning, job: pontoon, instance: a}
            exp_annotations:
              summary: The clock of a differs from the other voters'
              action: Check its time synchronization. It keeps serving, but does not lead.

  - name: a stranger at the peer port
    interval: 15s
    input_series:
      - {series: 'pontoon_cluster_refused_total{job="pontoon",instance="a"}', values: '0x20 3x20'}
      - {series: 'pontoon_cluster_refused_total{job="pontoon",instance="b"}', values: '7x40'}
    alert_rule_test:
      - {eval_time: 4m, alertname: PontoonStrangersAtPeerPort, exp_alerts: []}
      - eval_time: 6m
        alertname: PontoonStrangersAtPeerPort
        exp_alerts:
          - exp_labels: {severity: warning, job: pontoon, instance: a}
            exp_annotations:
              summary: a rejects connections at its peer port
              action: A peer has the wrong secret, or an unknown client is connecting. The log shows the address.

  - name: one peer logs an error, another one only while it starts
    interval: 15s
    input_series:
      - {series: 'pontoon_log_errors_total{job="pontoon",instance="a"}', values: '1x80 2x80'}
      - {series: 'pontoon_log_errors_total{job="pontoon",instance="b"}', values: '0x80 2x80'}
      - {series: 'process_start_time_seconds{job="pontoon",instance="a"}', values: '0x160'}
      - {series: 'process_start_time_seconds{job="pontoon",instance="b"}', values: '0x80 1200x80'}
    alert_rule_test:
      - {eval_time: 19m, alertname: PontoonLogsErrors, exp_alerts: []}
      - eval_time: 22m
        alertname: PontoonLogsErrors
        exp_alerts:
          - exp_labels: {severity: warning, job: pontoon, instance: a}
            exp_annotations: {summary: The log of a has new errors, action: "Check the log for the cause and the remedy."}
      - {eval_time: 35m, alertname: PontoonLogsErrors, exp_alerts: []}
