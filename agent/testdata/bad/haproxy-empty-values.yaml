# want: haproxy.backends: list at least one group with its HAProxy backend
schema: forestall.agent/v1
node: east-1
address: 10.0.0.7
data_dir: /var/lib/forestall-agent
servers: ["10.0.0.1:7400"]
haproxy: {socket: /run/haproxy/admin.sock}
