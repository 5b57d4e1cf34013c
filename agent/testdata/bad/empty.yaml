# want: node: name the node, using 1 to 63 characters from a-z, 0-9, '-' and '.'
# want: address: give the host name or IP address, without a port, at which this node is reached
# want: data_dir: give a dedicated directory, such as /var/lib/forestall-agent
# want: servers: list the servers' addresses, host:port
schema: forestall.agent/v1
