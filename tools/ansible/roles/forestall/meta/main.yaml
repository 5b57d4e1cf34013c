galaxy_info:
  author: The Forestall Authors
  description: Installs and upgrades a Forestall cluster, and applies its groups and receivers
  license: Apache-2.0
  min_ansible_version: "2.14"
dependencies: []
