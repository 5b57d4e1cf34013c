#!/bin/bash
set -euo pipefail
scratch=$(mktemp -d)
trap 'rm -r "$scratch"' EXIT
ulimit -Sn 64 # Node.js raises its own limit
cd "$(dirname "$0")"
node server.js 2>&1 | tee "$scratch/log"
