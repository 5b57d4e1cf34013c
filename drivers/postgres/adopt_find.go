package postgres

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers/internal/logfile"
	"github.com/forestall/forestall/drivers/internal/standalone"
	"github.com/forestall/forestall/drivers/owned"
	"github.com/forestall/forestall/internal/host/procset"
)

// foreignServer is a running server that Forestall did not start.
type foreignServer struct {
	process
	data, port, sockets string
}

func findPostmaster(dataDir string) (foreignServer, error) {
	s := foreignServer{data: procset.Resolved(dataDir)}
	b, err := os.ReadFile(filepath.Join(s.data, "postmaster.pid"))
	if err != nil {
		return s, fmt.Errorf("no server is running in %s on this host; start it or correct data_dir: %w", dataDir, err)
	}
	lines := strings.Split(string(b), "\n")
	if len(lines) < 5 {
		return s, fmt.Errorf("%s/postmaster.pid is incomplete; the server may be starting: %w", dataDir, forestall.ErrUnavailable)
	}
	pid, err := strconv.Atoi(lines[0])
	if err != nil {
		return s, fmt.Errorf("%s/postmaster.pid: %w", dataDir, err)
	}
	if q, ok := procset.Look(pid); !ok || q.Dead() || q.Directory() != s.data || filepath.Base(q.Program()) != "postgres" {
		return s, fmt.Errorf("no server is running in %s on this host; start it before adopting it: %w", dataDir, forestall.ErrRefused)
	}
	s.process, _ = readProcess(pid)
	s.port, s.sockets = strings.TrimSpace(lines[3]), lines[4]
	if s.sockets != "" && s.sockets[0] != '@' && !filepath.IsAbs(s.sockets) { // as for a server that Forestall has released
		s.sockets = filepath.Join(s.data, s.sockets)
	}
	return s, nil
}

// find locates the server to adopt and refuses one that another tool manages. It
// changes nothing.
func (s *server) find(ctx context.Context, a owned.Account, target forestall.AdoptSpec) (adopted, error) {
	found, err := findPostmaster(target.DataDir)
	if err != nil {
		return adopted{}, err
	}
	ad := adopted{Data: found.data, Sockets: found.sockets, Config: configOf(found.args, found.data), Output: logfile.Redirected(found.pid, 2)}
	ad.Unit = cmp.Or(standalone.UnitOf(ctx, found.pid), standalone.DebianUnit(ad.Config))
	_, err = os.Lstat(filepath.Join(ad.Data, standbySignal))
	ad.Standby = err == nil
	field := "postgres.adopt"
	if target.Node != s.ref.Spec.Postgres.Adopt.Node {
		field = "postgres.adopt_replicas"
	}
	if found.port != strconv.Itoa(target.Port) {
		return ad, fmt.Errorf("the server in %s listens on port %s, not %s.port %d: %w", target.DataDir, found.port, field, target.Port, forestall.ErrRefused)
	}
	if !filepath.IsAbs(ad.Sockets) {
		return ad, fmt.Errorf("the server in %s has no Unix socket, which the agent needs; set unix_socket_directories: %w", target.DataDir, forestall.ErrRefused)
	}
	st, err := os.Stat(ad.Data)
	if err != nil {
		return ad, err
	}
	if owner, ok := st.Sys().(*syscall.Stat_t); !ok || int(owner.Uid) != a.UID {
		return ad, fmt.Errorf("%s is not owned by postgres.os_user %s: %w", target.DataDir, a.Name, forestall.ErrRefused)
	}
	options := serverOptions(found.args)
	configDir := ad.Data
	if filepath.IsAbs(options["-D"]) {
		configDir = options["-D"]
	}
	for name, into := range map[string]*string{"hba_file": &ad.HBA, "ident_file": &ad.Ident} {
		out, err := run(s.command(ctx, a, "postgres", "-C", name, "-D", configDir, "-c", "config_file="+ad.Config))
		if err != nil {
			return ad, fmt.Errorf("read the configuration (postgres.bin_dir must match the server's version): %w", err)
		}
		*into = cmp.Or(options[name], strings.TrimSpace(out))
	}
	h, _ := inspectHost(found.pid, ad.Data, ad.Config)
	var managed []string
	for _, m := range managersOf(h, nil, nil) {
		if !m.Rests {
			managed = append(managed, fmt.Sprintf("%s manages this server (%s): %s", m.Name, m.How, m.Remedy))
		}
	}
	if len(managed) > 0 {
		return ad, fmt.Errorf("%s: %w", strings.Join(managed, "; "), forestall.ErrRefused)
	}
	return ad, nil
}

// serverOptions returns the name=value options of a postmaster, and its -D argument.
func serverOptions(args []string) map[string]string {
	options := map[string]string{}
	for i, arg := range args {
		if i > 0 && args[i-1] == "-D" {
			options["-D"] = arg
		} else if name, value, ok := strings.Cut(strings.TrimPrefix(strings.TrimPrefix(arg, "-c"), "--"), "="); ok {
			options[strings.ReplaceAll(name, "-", "_")] = value
		}
	}
	return options
}

// configOf returns the postgresql.conf of a postmaster with this command line.
func configOf(args []string, data string) string {
	switch options := serverOptions(args); {
	case filepath.IsAbs(options["config_file"]):
		return options["config_file"]
	case filepath.IsAbs(options["-D"]):
		return filepath.Join(procset.Resolved(options["-D"]), mainConf)
	}
	return filepath.Join(data, mainConf)
}
