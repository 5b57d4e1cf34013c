#!/bin/sh
journal=$(mktemp -p "$JOURNAL")
trap 'echo stopping >>"$journal"' TERM
echo started >>"$journal"
httpd -f -h /www -p "$HOST:$PORT" &
wait
kill $!
sleep 1
echo finished >>"$journal"
