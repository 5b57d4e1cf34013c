# Tells `forestall dev` how to generate load, inject faults and detect failure.
# ${kit} is the binary's directory, ${target} a router, ${address} the server and
# ${node} its node's directory. `forestall dev` chooses ${seconds}.
schema: forestall.kit/v1
binary: ledger
group: ledger.yaml
environments: {source: east, destination: west}
load: ["${kit}/ledger", load, --target, "${target}", --rate, "${rate}", --timeout, 5s]
rate: 200
watch: ["${kit}/ledger", watch, --target, "${address}", --syncs, "${node}/syncs"]
node: ["${kit}/ledger", node, --syncs, "${node}/syncs", --]
words: {floor: "false", sync: "sync: 0"}
scenarios:
  - name: db-disk-fill
    says: a runaway log fills the primary's disk until WAL writes would fail
    expect: moved-early
    disk: 1GiB
    inject: [["${kit}/ledger", inject, --target, "${address}", --fault, disk-fill, --seconds, "${seconds}"]]
  - name: db-sync-slow
    says: fsync on the primary slows down until commits queue up
    expect: moved-early
    inject: [["${kit}/ledger", inject, --target, "${address}", --fault, sync-slow, --syncs, "${node}/syncs", --seconds, "${seconds}"]]
  - name: db-switchover
    says: repeated switchovers under write load
    expect: moved
    moves: 20
    alone: true
    words: {floor: "true"}
  - name: db-kill
    says: SIGKILL of the postmaster, with no warning at all
    expect: recovered
    alone: true
    words: {floor: "true", sync: "sync: 1\n  sync_policy: degrade_after 2s"}
    inject: [["${kit}/ledger", inject, --target, "${address}", --fault, kill]]
  - name: db-stop
    says: all processes of the server are suspended for 12 s and resume after the failover
    expect: recovered
    alone: true
    words: {floor: "true", sync: "sync: 1\n  sync_policy: degrade_after 2s"}
    inject: [["${kit}/ledger", inject, --target, "${address}", --fault, stop, --seconds, "12"]]
