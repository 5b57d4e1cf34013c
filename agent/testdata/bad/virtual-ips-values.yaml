# want: virtual_ips[0].address: 10.0.0.100/24: use an unassigned IP address without a prefix length, such as 10.0.1.100
# want: virtual_ips[0].interface: name the interface that gets the address, such as eth0
# want: virtual_ips[1].group: shop: name each group once
# want: virtual_ips[2].address: 10.0.0.7: give each group an address of its own
# want: virtual_ips[2].on_drift: fix: use report or reassert
schema: forestall.agent/v1
node: east-1
address: 10.0.0.7
data_dir: /var/lib/forestall-agent
servers: ["s1:7400"]
virtual_ips:
  - {group: shop, address: 10.0.0.100/24}
  - {group: shop, address: 10.0.0.7, interface: eth0}
  - {group: mail, address: 10.0.0.7, interface: eth0, on_drift: fix}
