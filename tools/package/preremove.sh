#!/bin/sh
# Data, keys, configuration and users are kept, even on purge. A refusal changes nothing:
# dpkg and rpm then keep the package installed.
set -e
case $1 in
remove | 0) ;; # dpkg and rpm pass other values during an upgrade
*) exit 0 ;;
esac

agent=/usr/bin/forestall-agent
# A deleted program must not make the package unremovable.
if [ -x $agent ] && ! $agent check-removal; then
	echo "The package was not removed, and nothing was stopped." >&2
	exit 1
fi
if [ -d /run/systemd/system ]; then
	systemctl stop forestall-agent.service
fi
if [ -x $agent ] && ! $agent stop-guardians; then # a failover to this host has just happened
	[ ! -d /run/systemd/system ] || systemctl start forestall-agent.service
	exit 1
fi
if [ -d /run/systemd/system ]; then
	systemctl disable --quiet --now forestall-agent.service forestall-server.service
	systemctl stop forestall-shutdown.service
	systemctl disable --quiet --now forestall-snapshot.timer 2>/dev/null || true # the operator may have masked it
fi
if [ -e /etc/forestall/server.yaml ]; then
	echo "warning: this host's server is stopped, but is still a member of its cluster. Without a majority of the servers," >&2
	echo "  primaries on other hosts can be stopped. Reinstall the package, or run on another host: forestall leave HOST --lost" >&2
fi
