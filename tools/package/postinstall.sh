#!/bin/sh
set -e
case $1 in abort-*) exit 0 ;; esac # dpkg undoes a refused removal or a failed upgrade
for account in forestall:/var/lib/forestall forestall-workload:/nonexistent; do
	getent passwd "${account%:*}" >/dev/null ||
		useradd --system --user-group --no-create-home --home-dir "${account#*:}" --shell /usr/sbin/nologin "${account%:*}"
done
if [ ! -e /etc/forestall/server.yaml ] && [ ! -e /etc/forestall/agent.yaml ]; then
	echo "To start a cluster on this host, run: forestall init"
	echo "To add this host to a cluster, run:   echo TOKEN | forestall join"
fi
[ -d /run/systemd/system ] || exit 0
systemctl daemon-reload

# An upgrade restarts nothing: restarting all hosts at once could stop the primaries.
for role in server agent; do
	if systemctl is-active --quiet "forestall-$role"; then
		echo "forestall-$role still runs the previous release. On one host at a time, servers first, run: systemctl restart forestall-$role"
	elif [ -e "/etc/forestall/$role.yaml" ]; then
		echo "forestall-$role is configured but stopped. To start it, run: systemctl enable --now forestall-$role"
		[ "$role" = agent ] || echo "If this host made the daily snapshots, also run: systemctl enable --now forestall-snapshot.timer"
	fi
done
