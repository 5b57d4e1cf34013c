#!/usr/bin/env bash
# Installs the Debian packages that `make bench-failover` compares with. The benchmark
# starts its own processes on separate ports.
set -euo pipefail
exec "$(dirname "${BASH_SOURCE[0]}")/../../tools/unstarted.sh" \
	/usr/lib/postgresql/15/bin/postgres:postgresql-15:postgresql /usr/bin/patroni:patroni:patroni \
	/usr/bin/etcd:etcd-server:etcd /usr/sbin/haproxy:haproxy:haproxy
