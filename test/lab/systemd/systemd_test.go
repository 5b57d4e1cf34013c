package systemd

import (
	"os"
	"testing"
)

func TestHostRunsUnitsInIsolation(t *testing.T) {
	h := Start(t, Options{})
	const file = "/usr/forestall-lab-test"
	h.WriteFile("/etc/systemd/system/touch.service", "[Service]\nType=oneshot\nExecStart=touch "+file+"\n", 0o644)
	h.Run("systemctl", "start", "touch")
	if _, err := os.Stat(h.Path(file)); err != nil {
		t.Error(err)
	}
	if _, err := os.Stat(file); err == nil {
		t.Error("the unit wrote outside its host")
	}
	h.PowerOff()
	if _, err := os.Stat(h.cgroup); err == nil {
		t.Error("the host's cgroup was not removed")
	}
}
