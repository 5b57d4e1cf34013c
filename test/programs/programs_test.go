//go:build smoke

package programs

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
)

type program struct {
	name    string
	port    int // of its instances; the router listens 1000 above
	command string
	unit    string // further settings of its systemd unit
	workers int    // processes that keep a journal
	server  string // matches the command line of the process that serves
}

var programs = []program{
	{"gunicorn", 7001, "gunicorn --chdir /srv/app --workers 3 --bind ${HOST}:${PORT} app:app", "Type=notify\nKillMode=mixed", 3, "gunicorn"},
	{"npm", 7002, "npm start --prefix /srv/app", "", 1, "^node server.js"},
	{"wrapper", 7003, "/srv/app/start.sh", "KillMode=process", 1, "^node server.js"},
	{"jvm", 7004, "java -Xmx64m -cp /srv/app Server", "", 1, "^[^ ]*java"},
	{
		"podman", 7005, "podman run --rm --pull=never --cgroups=split --network=host --ulimit=nofile=4000 --ulimit=nproc=4000 -e HOST -e PORT -e JOURNAL -v /journal:/journal localhost/web",
		"Delegate=yes\nKillMode=mixed", 1, "^httpd",
	},
}

func (p program) journal() string { return "/journal/" + p.name }

// asProcess returns the part of a spec that runs p with the process driver.
func (p program) asProcess(t *testing.T, _ site) string {
	command, err := json.Marshal(strings.Fields(strings.ReplaceAll(p.command, "${HOST}:${PORT}", "${address}")))
	check(t, err)
	return fmt.Sprintf(`driver: process
process:
  command: %s
  env: {HOST: "${host}", PORT: "${port}", JOURNAL: %s}
`, command, p.journal())
}

// asUnit installs a unit for each node, starts that of node a, and returns the part of a spec that adopts them.
func (p program) asUnit(t *testing.T, s site) string {
	spec := "driver: systemd\nsystemd:\n  units:\n"
	for _, node := range []string{"a", "b"} {
		unit := fmt.Sprintf("[Service]\nEnvironment=HOST=%s PORT=%d JOURNAL=%s\nExecStart=%s\nRestart=on-failure\n%s\n", addresses[node], p.port, p.journal(), p.command, p.unit)
		check(t, os.WriteFile(s.host.Path("/etc/systemd/system/"+p.name+"-"+node+".service"), []byte(unit), 0o644))
		spec += fmt.Sprintf("    - {name: %s-%s, node: %[2]s, port: %d, standby: %t}\n", p.name, node, p.port, node == "b")
	}
	s.shell(t, "systemctl start "+p.name+"-a")
	until(t, "the unit serves", func() bool {
		return s.request(http.MethodGet, fmt.Sprintf("http://%s:%d/", addresses["a"], p.port)) == nil
	})
	return spec
}

// journals returns the events of each process that p has started.
func (s site) journals(t *testing.T, p program) (all []string) {
	files, err := filepath.Glob(s.host.Path(p.journal() + "/*"))
	check(t, err)
	for _, file := range files {
		events, err := os.ReadFile(file)
		check(t, err)
		all = append(all, strings.Join(strings.Fields(string(events)), " "))
	}
	return all
}

// each runs one step for all programs at once, and ends the test if it fails.
func each(t *testing.T, step string, run func(*testing.T, program)) {
	var running sync.WaitGroup
	passed := t.Run(step, func(t *testing.T) {
		for _, p := range programs {
			running.Go(func() { t.Run(p.name, func(t *testing.T) { run(t, p) }) })
		}
		running.Wait()
	})
	if !passed {
		t.FailNow()
	}
}

func TestSingleWritersFinishTheirWork(t *testing.T) { testLifecycle(t, "single", program.asProcess) }
func TestMultiWritersFinishTheirWork(t *testing.T)  { testLifecycle(t, "multi", program.asProcess) }
func TestUnitsFinishTheirWork(t *testing.T)         { testLifecycle(t, "single", program.asUnit) }

func testLifecycle(t *testing.T, writers string, driver func(program, *testing.T, site) string) {
	s := startSite(t)
	listen := "protocol: http"
	if writers == "single" {
		listen = "hold_for: 30s" // clients wait while one instance stops and the next starts
	}
	each(t, "start", func(t *testing.T, p program) {
		s.shell(t, "mkdir -p "+p.journal())
		spec := fmt.Sprintf(`schema: forestall.group/v1
id: %s
kind: service
home: east
writer_policy: %s
probes: [{name: work, type: http, http: {path: /}, timeout: 5s}]
listen: {address: "127.0.0.1:%d", %s, nodes: [router]}
policy: {autonomy: auto}
`, p.name, writers, p.port+1000, listen) + driver(p, t, s)
		check(t, os.WriteFile(filepath.Join(s.Dir, p.name+".yaml"), []byte(spec), 0o600))
		s.cli(t, "group", "apply", "-f", p.name+".yaml", "--wait")
	})
	stopClient := map[string]func(){}
	for _, p := range programs {
		stopClient[p.name] = s.startClient(t, http.MethodPost, fmt.Sprintf("http://127.0.0.1:%d/", p.port+1000))
	}
	each(t, "limits", func(t *testing.T, p program) {
		limit := s.shell(t, fmt.Sprintf(`awk '/open files/ { print $4 }' /proc/$(pgrep --oldest --full '%s')/limits`, p.server))
		s.untilWatched(t, p.name, "files.open", "limit "+limit+" ")
	})
	t.Run("reload", func(t *testing.T) {
		gunicorn := programs[0]
		until(t, "all workers run", func() bool { return len(s.journals(t, gunicorn)) >= gunicorn.workers })
		s.shell(t, "kill -HUP $(pgrep --oldest gunicorn)")
		until(t, "the workers have been replaced", func() bool {
			events := strings.Join(s.journals(t, gunicorn), " ")
			return strings.Count(events, "finished") >= gunicorn.workers && strings.Count(events, "started") >= 2*gunicorn.workers
		})
	})
	each(t, "restart", func(t *testing.T, p program) {
		until(t, "no operation runs", func() bool { return s.group(t, p.name).GetGroup().GetOperation() == "" })
		s.cli(t, "group", "restart", p.name)
	})
	if !testing.Short() {
		for _, node := range []string{"a", "b"} {
			t.Log(s.cli(t, "maintenance", "on", "node", node, "--drain", "--reason", "new kernel", "--for", "1h"))
			s.cli(t, "maintenance", "off", "node", node)
		}
	}
	each(t, "stop", func(t *testing.T, p program) {
		stopClient[p.name]()
		g := s.group(t, p.name)
		for _, op := range g.GetOperations() {
			if op.GetKind() == "restart" || op.GetKind() == "failover" {
				t.Errorf("a %s was started: %s", op.GetKind(), op.GetReason())
			}
		}
		until(t, "no operation runs", func() bool { return s.group(t, p.name).GetGroup().GetOperation() == "" })
		s.cli(t, "group", "stop", p.name)
		until(t, "no process is left", func() bool { return s.shell(t, "grep -ls JOURNAL="+p.journal()+" /proc/[0-9]*/environ || true") == "" })
		stopped := len(s.journals(t, p))
		s.cli(t, "group", "start", p.name)
		check(t, s.request(http.MethodPost, fmt.Sprintf("http://127.0.0.1:%d/", p.port+1000)))
		until(t, "all workers run again", func() bool {
			return len(s.journals(t, p)) >= stopped+p.workers && s.group(t, p.name).GetGroup().GetOperation() == ""
		})
		s.cli(t, "group", "delete", p.name, "--stop")
		journals := s.journals(t, p)
		unfinished := slices.DeleteFunc(slices.Clone(journals), func(events string) bool {
			// By default, systemd itself repeats the signal when the main process exits.
			repeats := g.GetGroup().GetSpec().GetDriver() == "systemd" && p.unit == ""
			return events == "started stopping finished" || repeats && events == "started stopping stopping finished"
		})
		if len(journals) < 2*p.workers || len(unfinished) > 0 {
			t.Errorf("the processes recorded %q; want all to finish after one SIGTERM", journals)
		}
	})
	if left := s.shell(t, "grep -ls JOURNAL=/ /proc/[0-9]*/environ || true"); left != "" {
		t.Errorf("processes are left:\n%s", left)
	}
}
