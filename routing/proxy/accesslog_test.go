package proxy

import (
	"encoding/json"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/routing/internal/accesslog"
)

func TestAccessLogSurvivesRotationAndOmitsTheQuery(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		file := filepath.Join(t.TempDir(), "access.log")
		_, client := routeInMemory(t, Config{AccessLog: file}, forestall.ProtocolHTTP, scripted)
		for _, c := range [][2]string{{"1h", "abandoned"}, {"404", "completed"}} {
			play(client, "/a%0Ab?token=secret", c[0], 5*time.Second)
			time.Sleep(time.Second)
			line, err := os.ReadFile(file)
			noError(t, err)
			var e accesslog.Entry
			if noError(t, json.Unmarshal(line, &e)); e.Outcome != c[1] || e.Path != "/a%0Ab" || e.Resource != "a" || (e.Seconds == 5) != (e.Status == 0) {
				t.Errorf("%s", line)
			}
			noError(t, os.Rename(file, file+".1"))
		}
	})
}
