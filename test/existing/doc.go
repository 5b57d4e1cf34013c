// Package existing tests the built programs against software that Forestall did not
// start: a stock nginx under the real systemd, and FRR routers with snmpd. The tests need
// root and the build tag smoke; see tools/make/existing.mk.
package existing
