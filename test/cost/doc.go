// Package cost tests host providers end to end: libvirt with real guests, and EC2 and
// OpenTofu against moto. The tests need root and the smoke build tag. They run in a network
// namespace that has no route to any other host.
package cost
