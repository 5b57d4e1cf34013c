# The group of the demo. `forestall dev` fills in ${id}, ${listen}, ${files} (this
# directory), ${secret} (a password file created for each cluster), ${floor} and
# the number of synchronous standbys.
schema: forestall.group/v1
id: ${id}
kind: database
workload: ledger
driver: postgres
writer_policy: single
home: east
caller_timeout: 5s
postgres:
  password_file: "${secret}"
  settings: {max_connections: "200", shared_buffers: 64MB, max_wal_size: 96MB, min_wal_size: 48MB}
  # Trust local connections, from the fault injector and the load generator.
  hba: ["host all postgres,history 127.0.0.1/32 trust"]
  ${sync}
probes:
  - {name: work, type: postgres, interval: 1s, timeout: 1s}
listen: {address: "${listen}", protocol: postgres, hold_for: 5s, hold_max: 1024, pass_file: "${files}/callers.pgpass"}
standbys:
  - when: {always: ${floor}, kind: database}
    environment: west
    tier: hot
    count: 1
# These settings differ from the defaults so that a scenario takes about a minute.
policy:
  autonomy: auto
  horizon: 25s
  preprovision: 40
  activate: 83
  suspicion: {k: 3, m: 5}
  hold_down: 3s
  cool_down: 90s
  min_keep: 5m
  drill_age: 0s
  on_failure: {grace: 2s}
