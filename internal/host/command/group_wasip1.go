package command

import "os/exec"

// killAsGroup does nothing, because WebAssembly has no processes.
func killAsGroup(*exec.Cmd) {}
