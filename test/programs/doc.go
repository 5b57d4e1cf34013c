// Package programs starts, reloads, replaces and stops real programs with the commands that their
// users write: gunicorn, npm start, a shell wrapper, a JVM and a Podman container. Run it
// with make test-programs.
//
// Each program in testdata listens on $HOST:$PORT and takes 200 ms per request. It appends "started"
// to its own file in $JOURNAL, then "stopping" for each SIGTERM, and "finished" a second later.
package programs
