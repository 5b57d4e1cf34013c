# want: xds.listen: 10.0.0.7:7610: use a loopback address, such as 127.0.0.1:7610; this endpoint has no authentication
# want: xds.groups[1]: Shop: use a group ID of 1 to 63 characters from a-z, 0-9, '-' and '.'
schema: forestall.agent/v1
node: east-1
address: 10.0.0.7
data_dir: /var/lib/forestall-agent
servers: ["s1:7400"]
xds: {listen: "10.0.0.7:7610", groups: [shop, Shop]}
