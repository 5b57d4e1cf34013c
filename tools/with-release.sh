#!/usr/bin/env bash
# Usage: tools/with-release.sh REVISION COMMAND...
#
# Unpacks and builds REVISION in a temporary directory, then runs COMMAND with
# FORESTALL_RELEASE set to that directory.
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
make --silent -C "$FORESTALL_RELEASE" build VERSION="$revision" COMMIT="$commit"
"$@"
