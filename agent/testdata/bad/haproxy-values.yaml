# want: haproxy.socket: admin.sock: use the absolute path of HAProxy's stats socket, such as /run/haproxy/admin.sock
# want: haproxy.backends[0].backend: pg;disable: give the name of a backend in haproxy.cfg
# want: haproxy.backends[0].slots: s 1: use the prefix of a server-template, such as slot
# want: haproxy.backends[0].on_drift: undo: use report or reassert
# want: haproxy.backends[1].group: Shop: use a group ID of 1 to 63 characters from a-z, 0-9, '-' and '.'
# want: haproxy.backends[3].group: mail: name each group once
# want: haproxy.backends[3].backend: mail: give each group a backend of its own
schema: forestall.agent/v1
node: east-1
address: 10.0.0.7
data_dir: /var/lib/forestall-agent
servers: ["10.0.0.1:7400"]
haproxy:
  socket: admin.sock
  backends:
    - {group: shop-db, backend: "pg;disable", slots: "s 1", on_drift: undo}
    - {group: Shop, backend: shop}
    - {group: mail, backend: mail}
    - {group: mail, backend: mail}
