# The group spec of `forestall demo`. The agent expands ${address} and ${data}; the demo expands the rest.
schema: forestall.group/v1
id: ${id}
kind: service
driver: process
writer_policy: multi
home: east
scratch_data: true
process:
  command: [${program}, serve, --listen, "${address}", --data, "${data}"]
  limits: {memory: 256MiB}
probes:
  - {name: work, type: http, http: {path: /healthz, body: shop ok}}
listen: {address: "${listen}", nodes: [${router}]}
standbys:
  - {environment: west}
policy:
  autonomy: ${autonomy}
  autonomy_for:
    restart: ${autonomy} # by default, the unprotected twin would be restarted too
  canary: {soak: ${soak}}
  ramp: {soak: ${soak}}
