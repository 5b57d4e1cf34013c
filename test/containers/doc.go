// Package containers tests process.image with real Docker and Podman hosts and a real registry.
// Run it with make test-containers, as root.
package containers
