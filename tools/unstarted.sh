#!/usr/bin/env bash
# Usage: unstarted.sh COMMAND:PACKAGE:SERVICE...
# Installs the Debian package of each missing server. Tests and benchmarks start their
# own servers, so the package's service is neither started nor enabled. Packages that
# are already installed are not changed.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")"

packages=() services=()
for entry in "$@"; do
	IFS=: read -r command package service <<<"$entry"
	[ -x "$command" ] || { packages+=("$command:$package"); services+=("$service"); }
done
[ ${#packages[@]} -gt 0 ] || exit 0

sudo=()
if [ "$(id -u)" != 0 ]; then
	sudo=(sudo -n)
fi
# invoke-rc.d and deb-systemd-invoke run this file before they start a service
# (Debian Policy 9.3.3.1).
policy=/usr/sbin/policy-rc.d
if [ ! -e "$policy" ] && "${sudo[@]}" true 2>/dev/null; then
	trap '"${sudo[@]}" rm -f "$policy"' EXIT
	printf '#!/bin/sh\nexit 101\n' | "${sudo[@]}" tee "$policy" >/dev/null
	"${sudo[@]}" chmod 755 "$policy"
fi
./apt-get.sh "${packages[@]}"
if command -v systemctl >/dev/null; then
	"${sudo[@]}" systemctl disable --quiet "${services[@]}" || echo "deps: could not disable ${services[*]}; they were not started" >&2
fi
