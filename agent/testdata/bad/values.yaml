# want: node: East_1: name the node, using 1 to 63 characters from a-z, 0-9, '-' and '.'
# want: environment: the east: use an environment ID of 1 to 63 characters from a-z, 0-9, '-' and '.'
# want: address: 10.0.0.7:80: give the host name or IP address, without a port, at which this node is reached
# want: slots: 0: use 1 to 10000: how many resources the node may hold
# want: servers[1]: s2: use host:port of a server's listen address
# want: gossip: 7401: use host:port
# want: gossip_advertise: 10.0.0.7: use host:port
# want: metrics: 0.0.0.0:9101: use a loopback address, such as 127.0.0.1:9101; this endpoint has no authentication
# want: cgroup: forestall.slice: use the absolute path of a delegated cgroup v2 directory, such as /sys/fs/cgroup/forestall.slice
# want: watchdog: dog: use the absolute path of a watchdog device, such as /dev/watchdog
# want: log_level: loud: use debug, info, warn or error
# want: memory_limit: 1MiB: use at least 8MiB; 32MiB is the default
# want: gc_percent: 0: use 5 to 1000; 50 is the default
schema: forestall.agent/v1
node: East_1
environment: the east
address: "10.0.0.7:80"
slots: 0
data_dir: /var/lib/forestall-agent
servers: ["10.0.0.1:7400", s2]
gossip: "7401"
gossip_advertise: 10.0.0.7
metrics: 0.0.0.0:9101
cgroup: forestall.slice
watchdog: dog
log_level: loud
memory_limit: 1MiB
gc_percent: 0
