#!/usr/bin/env bash
# Usage: provider.sh MODULE STATE
#
# An exec provider that applies the OpenTofu module in MODULE once for each host. Run
# "tofu init" there first. STATE is a directory that all servers share, such as an NFS
# mount. It needs tofu and jq.
set -euo pipefail
shopt -s nullglob
umask 077
module=$1
[ -d "$2" ] || { echo "the state directory $2 does not exist" >&2 && exit 1; }
request=$(cat)
field() { jq -r ".$1 // empty" <<<"$request"; }
hosts=$2/$(field cluster)/$(field environment)
dir=$hosts/$(field host)

run() { tofu -chdir="$module" "$1" -auto-approve -input=false -no-color -state="$dir/state" -var-file="$dir/vars.json" -var running="$2" >/dev/null; }
record() { jq "{host, size, stopped: $1}" "$dir/vars.json" >"$dir/host.new" && mv "$dir/host.new" "$dir/host.json"; }

case $(field action) in
create)
	# Record the host first, so that an interrupted run is listed and can be destroyed.
	mkdir -p "$dir"
	jq '{cluster, environment, host, size: .size.name, user_data}' <<<"$request" >"$dir/vars.json"
	record false
	run apply true
	jq '{instance: .outputs.instance.value}' "$dir/state"
	;;
list) jq -s '{hosts: .}' "$hosts"/*/host.json </dev/null ;;
stop) run apply false && record true ;;
start) run apply true && record false ;;
destroy)
	[ -n "$(field host)" ]
	[ ! -e "$dir/state" ] || run destroy true
	rm -rf "$dir"
	;;
*) echo "unknown action" >&2 && exit 1 ;;
esac
