#!/usr/bin/env bash
# Fails unless a release may be built here: the tree is committed, and Go has every security fix.
# The Go module proxy lists the Go releases, so this needs the network. No other build does.
set -euo pipefail
refuse() {
	echo "release: $*" >&2
	exit 1
}

changes=$(git status --porcelain) || refuse "this is not a Git checkout; clone the repository"
[ -z "$changes" ] || refuse "the tree differs from its commit; commit or remove these files:"$'\n'"$changes"

installed=$(go env GOVERSION)
[[ $installed =~ ^go1\.([0-9]+)\.([0-9]+) ]] || refuse "$installed is not a stable release of Go; install one"
minor=${BASH_REMATCH[1]} patch=${BASH_REMATCH[2]}
newest() { go list -m -f '{{.Version}}' "go@$1" || refuse "cannot list the Go releases; check GOPROXY and the network"; }
series=$(newest "1.$minor")
latest=$(newest latest)
IFS=. read -r _ latest_minor _ <<<"$latest"

# Only the two newest series get fixes (go.dev/doc/devel/release#policy).
((minor >= latest_minor - 1)) || refuse "$installed no longer gets security fixes; run: GOTOOLCHAIN=go$latest make release"
((patch >= ${series##*.})) || refuse "$installed lacks the fixes of go$series; run: GOTOOLCHAIN=go$series make release"
