# The inventory group with all hosts of the cluster, including those that --limit leaves out.
forestall_inventory_group: forestall

# Path of a .deb or .rpm file on the control node. If it is empty, Forestall must be installed already.
forestall_package: ""

# These apply when the cluster is created, or when the host joins. An empty value selects the
# default of the same flag of forestall init and forestall join.
forestall_cluster: ""
forestall_name: ""
forestall_address: ""
forestall_environment: ""
forestall_failure_domain: []
forestall_agent_only: false

# Paths of YAML files with groups and environments on the control node, or such documents as mappings.
forestall_specs: []
# Whether to wait until the groups are served.
forestall_wait: true

# Each has a name and a url, and optionally a kind and a secret.
forestall_receivers: []

# Seconds to wait for a healthy cluster before and after each restart.
forestall_restart_timeout: 180
