# want: dns.groups: list the groups to publish in the zone
schema: forestall.agent/v1
node: east-1
address: 10.0.0.7
data_dir: /var/lib/forestall-agent
servers: ["s1:7400"]
dns: {listen: "10.0.0.7:53", zone: db.example.com}
