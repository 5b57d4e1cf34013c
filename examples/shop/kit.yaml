# Tells `forestall dev` how to generate load, inject faults and detect failure.
# ${kit} is the binary's directory, ${target} a router, ${address} the instance and
# ${fault} one of a scenario's faults. `forestall dev` chooses ${seconds} and ${seed}.
schema: forestall.kit/v1
binary: shop
group: shop.yaml
environments: {source: east, destination: west}
load: ["${kit}/shop", load, --target, "${target}", --rate, "${rate}", --timeout, 500ms, --seed, "${seed}", --day, "${day}"]
rate: 200
watch: ["${kit}/shop", watch, --target, "${address}", --timeout, 500ms]
inject: ["${kit}/shop", inject, --target, "${address}", --fault, "${fault}", --seconds, "${seconds}"]
words: {day: 0s}
scenarios:
  - name: memory-leak
    says: memory grows towards the process's limit, where it is killed
    expect: moved-early
    faults: [memory-leak]
  - name: descriptor-leak
    says: files are opened and never closed, until no connection is accepted
    expect: moved-early
    faults: [descriptor-leak]
  - name: thread-leak
    says: threads are started and never end, until the process has too many and dies
    expect: moved-early
    faults: [thread-leak]
  - name: pool-drain
    says: connections to a database are borrowed and not returned, until each request waits for one
    expect: moved-early
    faults: [pool-drain]
  - name: disk-fill
    says: a runaway log fills the data directory, and the process dies of it
    expect: moved-early
    faults: [disk-fill]
  - name: latency-creep
    says: responses slow down until clients time out
    expect: moved-early
    faults: [latency-creep]
  - name: slow-query
    says: one request in ten slows down until it times out
    expect: moved-early
    faults: [slow-query]
  - name: log-errors
    says: the log shows a rising rate of disk read errors, until all reads fail
    expect: moved-early
    faults: [log-errors]
  - name: cpu-throttle
    says: the CPU quota shrinks until the process cannot handle its load
    expect: moved-early
    root: true
    faults: [cpu-throttle]
  - name: inode-fill
    says: a spool of empty files uses up the inodes of a disk that still has free space
    expect: moved-early
    disk: 1GiB
    faults: [inode-fill]
  - name: kill
    says: SIGKILL, with no warning at all
    expect: recovered
    faults: [kill]
  - name: overload
    says: the load doubles and everything slows; a move would not help
    expect: unmoved
    surge: 2
  - name: leader-kill
    says: as memory-leak, and the leading server is killed in the middle of the operation
    expect: moved-early
    kill_leader: true
    faults: [memory-leak]
  # Harmless: one group each, side by side.
  - name: benign
    says: a leak that plateaus, a cache warm-up, a nightly batch, and nothing at all
    expect: unmoved
    faults: [memory-plateau, cache-warm-up, batch, none]
    each: [memory grows as fast as in a leak and then stays, "a cache fills, ever slower", a nightly batch takes a third of the disk at once, nothing at all]
  - name: routine
    says: a deploy, a log that is rotated, and a backup
    expect: unmoved
    faults: [deploy, log-rotation, backup]
    each: ["a new version starts, then the old one exits", a log grows nearly as fast as in a leak and is rotated, a backup copies all data and then deletes the copy]
  - name: daily-load
    says: a daily load cycle in 40 seconds, peaking at 1.5 times the base rate
    expect: unmoved
    words: {day: 40s}
