#!/usr/bin/env bash
# Installs PostgreSQL 15 from Debian if it is missing. The tests start their own
# servers, so the package's default cluster is not created. An existing installation
# is not changed.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")"

server=/usr/lib/postgresql/15/bin/postgres
[ ! -x "$server" ] || exit 0

sudo=()
if [ "$(id -u)" != 0 ]; then
	sudo=(sudo -n)
fi
# The package's install script reads this directory after createcluster.conf.
dir=/etc/postgresql-common/createcluster.d
if [ ! -e /etc/postgresql-common/createcluster.conf ] && "${sudo[@]}" true 2>/dev/null; then
	"${sudo[@]}" mkdir -p "$dir"
	echo 'create_main_cluster = false' | "${sudo[@]}" tee "$dir/forestall.conf" >/dev/null
fi
./apt-get.sh "$server:postgresql-15"
