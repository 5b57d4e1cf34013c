package fsm

import "github.com/forestall/forestall"

// StartOptions enables start_timeout and systemd units without a port.
const StartOptions FeatureVersion = 6

func usesStartOptions(s forestall.GroupSpec) bool {
	return s.StartTimeout != 0 || s.Systemd != nil && s.IsWorker()
}
