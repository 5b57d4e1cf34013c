schema: forestall.environment/v1
id: east
failure_domain: [eu, east]
hourly_cost: 0.12
---
schema: forestall.group/v1
id: shop
kind: service
driver: process
writer_policy: multi
home: east
caller_timeout: 500ms
process:
  command: [/usr/bin/shop, serve, --listen, "${address}"]
  limits: {memory: 128MiB}
probes:
  - name: work
    type: http
    http: {path: /healthz}
listen: {address: "127.0.0.1:8080"}
standbys:
  - environment: west
policy:
  autonomy: auto
  activate: 70
