# An example. roles/forestall/defaults/main.yaml lists all variables.
forestall:
  hosts:
    s1:
    s2:
    s3:
  vars:
    forestall_package: forestall.deb
    forestall_specs: []
    forestall_receivers: []
