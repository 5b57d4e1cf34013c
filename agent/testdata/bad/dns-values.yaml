# want: dns.listen: :: use host:port, such as 10.0.1.1:53
# want: dns.zone: DB_example: use a lowercase domain of up to 63 characters that only agents serve, such as db.example.com
# want: dns.groups[1]: shop: name each group once
# want: dns.groups[2]: eu.shop: remove this group: its name could collide with the records of the resources of shop
# want: dns.groups[3]: a..b: remove this group: its ID is not a valid DNS name
# want: dns.ttl: 1.5s: use whole seconds, up to 1h; 1s is the default
# want: dns.hosts[0]: -: use the full name of a host, such as a1.example.com
schema: forestall.agent/v1
node: east-1
address: 10.0.0.7
data_dir: /var/lib/forestall-agent
servers: ["s1:7400"]
dns: {listen: ":", zone: DB_example, groups: [shop, shop, eu.shop, a..b], ttl: 1.5s, hosts: ["-"]}
