# line 15: postgres.sync_policy: degrade_after 30: use strict, or degrade_after and a duration in [1s, 24h], such as degrade_after 30s
# line 14: postgres.sync: 2: exceeds the number of permanent hot standbys that may be synchronous (1); lower it, or add standbys with when.always
# line 16: postgres.settings.synchronous_commit: local: use on or remote_apply; weaker values defeat postgres.sync
# line 17: postgres.veto[0]: may-move: use an absolute path
# line 18: postgres.adopt.node: name the node on which the server runs
# line 18: postgres.adopt.data_dir: data: use the absolute path that SHOW data_directory returns
schema: forestall.group/v1
id: orders
kind: database
driver: postgres
home: east
postgres:
  password_file: /etc/forestall/orders.password
  sync: 2
  sync_policy: degrade_after 30
  settings: {synchronous_commit: local}
  veto: [may-move]
  adopt: {data_dir: data}
standbys:
  - environment: west
    when: {always: true}
