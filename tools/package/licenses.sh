#!/usr/bin/env bash
# Usage: licenses.sh PACKAGE...
# Prints the licenses and notices of Go and of the modules that these packages link. For the server,
# it adds those of the web UI's libraries.
set -euo pipefail
{
	echo "Go $(go env GOROOT)"
	go list -deps -f '{{with .Module}}{{if not .Main}}{{.Path}}@{{.Version}} {{.Dir}}{{end}}{{end}}' "$@"
	if [[ " $* " == *" ./cmd/server "* && -d ui/node_modules ]]; then
		(cd ui && npm ls --omit=dev --all --parseable) | sed -n 's,.*/node_modules/\(.*\),\1 &,p'
	fi
} | LC_ALL=C sort -u | while read -r name dir; do
	find -H "$dir" -maxdepth 1 -type f \( -iname 'licen[cs]e*' -o -iname 'copying*' -o -iname 'notice*' \) ! -name '*.go' | LC_ALL=C sort | while read -r file; do
		printf '==== %s: %s ====\n\n%s\n\n' "$name" "${file##*/}" "$(<"$file")"
	done
done
