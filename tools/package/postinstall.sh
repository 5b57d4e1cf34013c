#!/bin/sh
set -e
for account in forestall:/var/lib/forestall forestall-workload:/nonexistent; do
	getent passwd "${account%:*}" >/dev/null ||
		useradd --system --user-group --no-create-home --home-dir "${account#*:}" --shell /usr/sbin/nologin "${account%:*}"
done
[ -d /run/systemd/system ] || exit 0
systemctl daemon-reload

# An upgrade restarts nothing: restarting all hosts at once could stop the primaries.
for role in server agent; do
	if systemctl is-active --quiet "forestall-$role"; then
		echo "forestall-$role still runs the previous release. On one host at a time, servers first, run: systemctl restart forestall-$role"
	elif [ -e "/etc/forestall/$role.yaml" ]; then
		echo "forestall-$role is configured but stopped. To start it, run: systemctl enable --now forestall-$role"
	fi
done
