#!/usr/bin/env bash
# Installs the database versions that Debian does not ship from conda-forge, and
# runs the driver, probe and telemetry tests against each.
#
# Usage: tools/versions.sh [--install-only] [PACKAGE=VERSION...]
#        tools/versions.sh --prefix PACKAGE=VERSION    prints where it is installed
#
# FORESTALL_VERSIONS_DIR is the cache directory. The default is not under $HOME
# because tests that run as root start the servers as another user.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

install_only=false
if [ "${1:-}" = --install-only ]; then
	install_only=true
	shift
fi
[ $# -gt 0 ] || set -- postgresql=16 postgresql=17 postgresql=18 redis-server=8 valkey-server=9 mysql-server=8.0 mysql-server=8.4

cache=${FORESTALL_VERSIONS_DIR:-/var/tmp/forestall-versions-$(id -u)}
if [ "$1" = --prefix ]; then
	echo "$cache/${2/=/-}"
	exit
fi
umask 022
mkdir -p "$cache"
if [ ! -O "$cache" ]; then
	echo "$cache belongs to another user; set FORESTALL_VERSIONS_DIR to a directory of your own" >&2
	exit 1
fi

failed=()
for package in "$@"; do
	prefix=$cache/${package/=/-}
	if [ ! -e "$prefix/.installed" ]; then
		if ! command -v micromamba >/dev/null; then
			echo "micromamba is required to install $package from conda-forge; install it (https://mamba.readthedocs.io) and add it to PATH" >&2
			exit 1
		fi
		echo "== installing $package in $prefix"
		rm -rf "$prefix"
		micromamba create --quiet --yes --prefix "$prefix" --override-channels --channel conda-forge "$package"
		touch "$prefix/.installed"
	fi
	! $install_only || continue

	echo "== testing $package"
	case $package in
	postgresql=*) FORESTALL_TEST_POSTGRES_BIN=$prefix/bin go test -count=1 -timeout=30m ./drivers/postgres ./probes/postgres ./internal/db/dbstats ./agent/evidence ;;
	mysql-server=*) FORESTALL_TEST_MYSQL_SERVER=$prefix/bin/mysqld bash -c 'go test -count=1 -timeout=45m ./drivers/mysql &&
		go test -count=1 -run MySQL ./internal/db/dbstats ./agent/evidence ./internal/host/listeners' ;;
	*) FORESTALL_TEST_REDIS_SERVER=$prefix/bin/${package%=*} go test -count=1 ./drivers/redis ./internal/db/dbstats ;;
	esac || failed+=("$package")
done
if [ ${#failed[@]} -gt 0 ]; then
	echo "tests failed with: ${failed[*]}" >&2
	exit 1
fi
