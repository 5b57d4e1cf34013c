#!/usr/bin/env bash
# Usage: apt-get.sh COMMAND:PACKAGE...
# Installs the Debian package of each missing command, without prompting. Without
# apt-get or root access, it prints the packages to install and fails.
set -euo pipefail

packages=()
for pair in "$@"; do
	command -v "${pair%%:*}" >/dev/null || packages+=("${pair#*:}")
done
[ ${#packages[@]} -gt 0 ] || exit 0

sudo=()
if [ "$(id -u)" != 0 ]; then
	sudo=(sudo -n)
fi
if ! command -v apt-get >/dev/null || ! "${sudo[@]}" true 2>/dev/null; then
	echo "please install: ${packages[*]}" >&2
	exit 1
fi
export DEBIAN_FRONTEND=noninteractive
"${sudo[@]}" apt-get update -q
"${sudo[@]}" apt-get install -q -y --no-install-recommends "${packages[@]}"
