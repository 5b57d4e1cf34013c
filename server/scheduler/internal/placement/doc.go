// Package placement chooses the environment, node and size of a new resource, and records why
// each other candidate was rejected.
package placement
