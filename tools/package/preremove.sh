#!/bin/sh
# Data, keys, configuration and users are kept, even on purge.
set -e
case $1 in
remove | 0) ;; # dpkg and rpm pass other values during an upgrade
*) exit 0 ;;
esac
if [ -d /run/systemd/system ]; then
	systemctl disable --quiet --now forestall-agent.service forestall-server.service
	systemctl stop forestall-shutdown.service
fi
