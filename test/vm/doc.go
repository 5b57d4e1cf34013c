// Package vm tests the libvirt driver end to end, with the built programs, two real
// hypervisors and emulated guests. See the targets in tools/make/vm.mk.
package vm
