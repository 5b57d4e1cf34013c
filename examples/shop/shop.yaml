# The group of the scenarios. `forestall dev` fills in ${id}, ${listen} and ${kit}
# (the directory of the shop binary). The agent fills in the other variables
# for each instance.
schema: forestall.group/v1
id: ${id}
kind: service
workload: shop
driver: process
writer_policy: multi
home: east
scratch_data: true
caller_timeout: 500ms
process:
  command: ["${kit}/shop", serve, --listen, "${address}", --data, "${data}/items", --source, "${source}", --threads, "400"]
  limits: {memory: 256MiB, disk: 64MiB, open_files: 4096}
  data_subdir: items
  stop_grace: 2s
  ready: {path: /ready, body: ready}
  drain: {method: POST, path: /drain, timeout: 3s}
metrics:
  path: /metrics
  requests: shop_requests_total
  errors: shop_errors_total
  latency: shop_request_seconds
  limits:
    - {metric: shop_connections, limit: 100}
    - {metric: shop_threads, limit: 400}
probes:
  - {name: work, type: http, http: {path: /healthz, body: shop ok}, interval: 1s, timeout: 500ms}
  - {name: port, type: tcp, interval: 1s, timeout: 500ms, vantage: own}
listen: {address: "${listen}", hold_for: 2s, hold_max: 1024}
standbys:
  - when: {kind: service}
    environment: west
    tier: hot
    count: 1
    minimum: {availability: 80}
    hourly_cost: 0.05
# These settings differ from the defaults so that a scenario takes about a minute.
policy:
  autonomy: auto
  horizon: 25s
  preprovision: 40
  activate: 83
  suspicion: {k: 3, m: 5}
  hold_down: 3s
  cool_down: 90s
  canary: {weight: 10, soak: 1s}
  ramp: {steps: [50, 100], soak: 1s}
  drain_timeout: 3s
  min_keep: 5m
  drill_age: 0s
  on_failure: {action: restart, restarts: 2, observers: 2, grace: 2s}
