# want: schema: forestall.agent/v9: this release supports forestall.agent/v1
schema: forestall.agent/v9
node: east-1
address: 10.0.0.7
data_dir: /var/lib/forestall-agent
servers: ["10.0.0.1:7400"]
