# An example of /etc/forestall/server.yaml. `forestall-server bootstrap` and
# `forestall-server join` write that file. See reference/config.md for all settings.
schema: forestall.server/v1
id: s1
data_dir: /var/lib/forestall
tls_dir: /etc/forestall/tls
listen: 0.0.0.0:7400
advertise: s1.example.com:7400
gossip: 0.0.0.0:7500
join: ["s2.example.com:7500", "s3.example.com:7500"]
failure_domain: [eu, east]
alertmanagers:
  - url: http://alertmanager.example.com:9093
