# want: xds.groups: list the groups to publish to xDS clients
schema: forestall.agent/v1
node: east-1
address: 10.0.0.7
data_dir: /var/lib/forestall-agent
servers: ["s1:7400"]
xds: {listen: "127.0.0.1:7610"}
