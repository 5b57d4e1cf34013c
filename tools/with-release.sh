#!/usr/bin/env bash
# Usage: tools/with-release.sh REVISION COMMAND...
#
# Unpacks and builds REVISION without its web UI in a temporary directory, then runs COMMAND
# with FORESTALL_RELEASE set to that directory.
set -euo pipefail

revision=$1
shift
if ! commit=$(git rev-parse --quiet --verify "$revision^{commit}"); then
	echo "with-release: revision $revision is not in this clone; run 'git fetch --unshallow'" >&2
	exit 1
fi

FORESTALL_RELEASE=$(mktemp -d)
export FORESTALL_RELEASE
trap 'rm -rf "$FORESTALL_RELEASE"' EXIT
chmod 755 "$FORESTALL_RELEASE" # workloads may run as another user
git archive "$commit" | tar -x -C "$FORESTALL_RELEASE"

# Releases 9d2153f and 0f86fe7 require module versions that are no longer available. The
# substitutes need an option to store the same bytes (docs/adr/0002-dependencies.md).
if grep -q 'raft-boltdb/v2 v2.2.2$' "$FORESTALL_RELEASE/go.mod"; then
	(
		cd "$FORESTALL_RELEASE"
		go mod edit -require github.com/hashicorp/raft@v1.7.3 \
			-require github.com/hashicorp/raft-boltdb/v2@v2.3.1 \
			-require github.com/hashicorp/golang-lru/v2@v2.0.7 \
			-replace github.com/hashicorp/go-metrics=github.com/hashicorp/go-metrics@v0.6.0
		go list -mod=mod -deps ./... >/dev/null # updates go.sum
		sed -i 's/raftboltdb.Options{Path: path,/& MsgpackUseNewTimeFormat: true,/' server/consensus/ondisk.go
		grep -q MsgpackUseNewTimeFormat server/consensus/ondisk.go
	)
fi

# `make check` runs this beside timing-sensitive tests.
nice make --silent -C "$FORESTALL_RELEASE" build VERSION="$revision" COMMIT="$commit" UI= >/dev/null
"$@"
