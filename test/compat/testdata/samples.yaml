# Specs that leave everything at its default. Together they must have every optional section, so
# some combine sections that exclude each other.
environments:
  - {id: east, failure_domain: [a]}
  - {id: west, failure_domain: [b], provider: {type: libvirt, libvirt: {}, ec2: {}, sizes: [{name: s}]}}
groups:
  - id: web
    kind: service
    driver: process
    writer_policy: multi
    home: east
    hosts: {}
    process: {command: [a, "${address}"], ready: {path: /}, drain: {path: /}, serve: {path: /}}
    probes: [{name: p, type: http, http: {path: /}}, {name: q, type: http, http: {path: /, status: 204}}]
    listen: {address: ":1", protocol: http}
    standbys: [{environment: west}]
    metrics: {path: /metrics, limits: [{metric: m}]}
    monitoring: {signals: [{name: s, otlp: m}], alerts: [{name: A}]}
    role_checks: {}
    policy: {windows: [{}], maintenance: [{}]}
    remedies: [{signal: disk.used, command: [a]}]
  - id: grpc
    kind: service
    driver: process
    writer_policy: multi
    home: east
    process: {command: [a, "${address}"]}
    probes: [{name: p, type: grpc}]
    listen: {address: ":2"}
  - {id: single, kind: service, driver: process, home: east, process: {command: [a, "${address}"]}, standbys: [{environment: west}]}
  - {id: portless, kind: service, driver: process, home: east, process: {command: [a]}, standbys: [{environment: west}]}
  - id: postgres
    kind: database
    driver: postgres
    home: east
    postgres: {password_file: /p}
    listen: {address: ":3", protocol: postgres, read_only: {address: ":4"}}
    standbys: [{environment: west}]
  - id: postgres-options
    kind: database
    driver: postgres
    home: east
    postgres: {password_file: /p, sync: 1, tls: require, adopt: {}, adopt_replicas: [{}], pgbackrest: {}, restore: {from: {}, target: {}}}
    listen: {address: ":5", protocol: postgres, tls: terminate}
  - {id: redis, kind: database, driver: redis, home: east, redis: {password_file: /p}, listen: {address: ":6"}}
  - {id: redis-options, kind: database, driver: redis, home: east, redis: {password_file: /p, users: [{}], tls: {}, adopt: {}, adopt_replicas: [{}]}}
  - {id: mysql, kind: database, driver: mysql, home: east, mysql: {password_file: /p}, listen: {address: ":7"}}
  - {id: mysql-options, kind: database, driver: mysql, home: east, mysql: {password_file: /p, sync: 1, adopt: {}, adopt_replicas: [{}]}}
  - {id: endpoint, kind: service, driver: external, home: east, external: {endpoints: [{address: "a:1"}]}}
  - {id: device, kind: network, driver: external, home: east, external: {endpoints: [{address: "b:161"}], snmp: {}}}
  - {id: unit, kind: service, driver: systemd, home: east, systemd: {units: [{name: a, node: n1, port: 80}, {name: a, node: n2, port: 80, standby: true}]}}
  - {id: vm, kind: vm, driver: libvirt, home: east, libvirt: {adopt: {node: n1, domain: d}, storage: shared}}
  - {id: vms, kind: vm, driver: libvirt, writer_policy: multi, home: east, libvirt: {image: i, sizes: {s: {}}}, standbys: [{environment: west}]}
