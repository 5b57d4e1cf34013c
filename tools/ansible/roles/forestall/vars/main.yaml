# Prints the host's state as JSON. A unit is outdated if its program has been replaced since it started.
forestall_survey_script: |
  cd /etc/forestall 2>/dev/null || cd /proc
  test_of() { if "$@" >/dev/null 2>&1; then echo true; else echo false; fi; }
  value_of() { sed -n "s/^$1: *[\"']\{0,1\}\([A-Za-z0-9._-]*\).*/\1/p" "$2" 2>/dev/null; }
  outdated() { readlink "/proc/$(systemctl show --property=MainPID --value "forestall-$1")/exe" | grep ' (deleted)$'; }
  has_admin() { test -e server.yaml && forestall token list --timeout 20s; }
  cat <<END
  {"server": $(test_of test -e server.yaml), "agent": $(test_of test -e agent.yaml), "interrupted": $(test_of test -e setup.json),
   "admin": $(test_of has_admin), "server_outdated": $(test_of outdated server), "agent_outdated": $(test_of outdated agent),
   "server_id": "$(value_of id server.yaml)", "node_id": "$(value_of node agent.yaml)", "version": "$(forestall version 2>/dev/null)"}
  END

forestall_host_flags: >-
  {{ (['--name', forestall_name] if forestall_name else [])
   + (['--address', forestall_address] if forestall_address else [])
   + (['--environment', forestall_environment] if forestall_environment else [])
   + (['--failure-domain', [forestall_failure_domain] | flatten | join(',')] if forestall_failure_domain else []) }}
