package provider

import (
	"fmt"
	"strings"

	"github.com/forestall/forestall"
)

// UserData returns the script with which cloud-init prepares a new host and joins it to the
// cluster. If setup fails, the host does not join.
func UserData(host forestall.NodeID, size forestall.HostSize, servers []string, token, setup string) string {
	return fmt.Sprintf(`#!/bin/sh
set -e
export FORESTALL_NODE=%s
sh -ec %s
set -- -node "$FORESTALL_NODE" -servers %s -slots %d
[ -d /run/systemd/system ] || set -- "$@" -no-start
FORESTALL_JOIN_TOKEN=%s forestall-agent join "$@"
if [ ! -d /run/systemd/system ]; then
	mkdir -p /var/log
	setsid forestall-agent -config /etc/forestall/agent.yaml </dev/null >>/var/log/forestall-agent.log 2>&1 &
fi
`, quote(string(host)), quote(strings.ReplaceAll(setup, "\r\n", "\n")), quote(strings.Join(servers, ",")), size.SlotCount(), quote(token))
}

func quote(s string) string { return "'" + strings.ReplaceAll(s, "'", `'\''`) + "'" }
