package redis

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/drivers/owned"
	"github.com/forestall/forestall/internal/db/redislogin"
	"github.com/forestall/forestall/internal/db/resp"
	"github.com/forestall/forestall/internal/file/durable"
	"github.com/forestall/forestall/internal/file/textfile"
	"github.com/forestall/forestall/internal/host/procset"
)

const (
	// adminUser is the Redis ACL user that the driver logs in as.
	adminUser = "forestall"
	// defaultOSUser is the operating system user that Debian creates for Redis.
	defaultOSUser = "redis"
	// A newly started server is a replica of this placeholder address. The port is below 1024,
	// so an unprivileged process cannot pose as its primary.
	placeholderHost, placeholderPort = "127.0.0.1", "1"
	// blockingMinReplicas is the unreachable min-replicas-to-write of a newly started server.
	// The setting applies only to a primary, so it blocks writes after a promotion outside
	// Forestall.
	blockingMinReplicas = "1000000"
	// queryTimeout limits one status query, including the connection.
	queryTimeout = time.Second
	dumpFile     = "forestall.rdb"
	appendDir    = "forestall-aof"
	appendFile   = "forestall.aof"
)

// members returns all processes of the resource: servers that run in its data directory,
// however they were started, and processes with its marker environment variable.
func (p resourceDir) members() ([]procset.Proc, error) {
	data := procset.Resolved(p.Data())
	return procset.Find(func(q procset.Proc) bool {
		return q.Directory() == data && p.isServer(q.Program()) || q.Bears(p.Marker())
	})
}

// isServer reports whether program is Redis, Valkey or the spec's redis.server.
func (p resourceDir) isServer(program string) bool {
	if hasServerName(program) {
		return true
	}
	r, err := stateFile.Read(p.Place)
	return err == nil && r.Server != "" && program == procset.Resolved(r.Server)
}

// server returns the main server process, whose parent is not one of the resource's processes.
func (p resourceDir) server() (procset.Proc, bool) {
	set, err := p.members()
	if err != nil {
		return procset.Proc{}, false
	}
	return mainProcess(set)
}

func mainProcess(set []procset.Proc) (procset.Proc, bool) {
	i := slices.IndexFunc(set, func(q procset.Proc) bool {
		return !slices.ContainsFunc(set, func(other procset.Proc) bool { return other.PID == q.Parent })
	})
	if i < 0 {
		return procset.Proc{}, false
	}
	return set[i], true
}

// listProcesses returns the main server process and all processes of the resource.
func (p resourceDir) listProcesses() (procset.Proc, []procset.Proc, error) {
	set, err := p.members()
	q, _ := mainProcess(set)
	return q, set, err
}

// kill kills all processes of the resource and returns nil once none is left.
func (p resourceDir) kill(ctx context.Context) error { return owned.Kill(ctx, p.members) }

// Stop kills all processes of the resource in dir, including those of a drill, and
// returns nil once none is left. The guardian uses it, so it needs no agent or epoch
// and writes nothing to disk.
func Stop(ctx context.Context, dir string) error {
	p := dirOf(dir)
	for _, q := range []resourceDir{p, {p.Drill()}} {
		if err := q.kill(ctx); err != nil {
			return fmt.Errorf("stop %s: %w", q, err)
		}
	}
	return nil
}

// password reads a password file, which must hold one line of printable ASCII.
func password(path string) (string, error) {
	b, err := textfile.ReadBytes(path)
	if err != nil {
		return "", fmt.Errorf("read the password: %w", err)
	}
	secret := strings.TrimRight(string(b), "\r\n")
	plain := secret != ""
	for _, r := range secret {
		plain = plain && r >= ' ' && r <= '~'
	}
	if !plain {
		return "", fmt.Errorf("the password in %s must be one line of printable ASCII: %w", path, forestall.ErrInvalid)
	}
	return secret, nil
}

// layOut creates the directories and writes redis.conf. However a server is started with that
// file, it is a read-only replica without a source, and min-replicas-to-write blocks its
// writes (docs/adr/0072). The file holds only password hashes.
func (d *Driver) layOut(ref drivers.Ref, p resourceDir, r record, drill bool) (owned.Account, error) {
	a, err := owned.AccountOf(ref.Spec.Redis.OSUser, defaultOSUser)
	if err != nil {
		return a, err
	}
	if err := os.Chmod(p.String(), 0o711); err != nil {
		return a, err
	}
	for dir, mode := range map[string]fs.FileMode{p.Conf(): 0o755, p.Log(): 0o700, p.Run(): 0o700, p.Data(): 0o700} {
		if err := os.MkdirAll(dir, mode); err != nil {
			return a, err
		}
		if dir == p.Run() || dir == p.Data() {
			if err := a.Own(dir); err != nil {
				return a, err
			}
		}
	}
	text, err := configuration(ref, p, r, drill)
	if err != nil {
		return a, err
	}
	return a, p.configure(a, text+writeBlock)
}

// writeBlock holds the directives that make a newly started server reject writes. They end
// every redis.conf with which the driver starts a server.
const writeBlock = "replicaof " + placeholderHost + " " + placeholderPort + "\nmin-replicas-to-write " + blockingMinReplicas + "\n"

// conf returns the path of redis.conf.
func (p resourceDir) conf() string { return filepath.Join(p.Conf(), "redis.conf") }

func (p resourceDir) configure(a owned.Account, text string) error {
	if err := durable.WriteFile(p.conf(), []byte(text), 0o640); err != nil || !a.SwitchTo {
		return err
	}
	return os.Chown(p.conf(), 0, a.GID)
}

// configuration returns the content of redis.conf without writeBlock.
func configuration(ref drivers.Ref, p resourceDir, r record, drill bool) (string, error) {
	accounts, err := users(ref.Spec.Redis, r)
	if err != nil {
		return "", err
	}
	var b strings.Builder
	set := func(name, value string) { fmt.Fprintf(&b, "%s %s\n", name, value) }
	b.WriteString("# Generated by Forestall; edit the group's redis section instead.\n")
	set("appendonly", "yes")
	set("appendfsync", "everysec")
	set("save", `""`)
	set("repl-diskless-sync", "yes")
	set("repl-diskless-sync-delay", "0")
	set("repl-diskless-load", "on-empty-db")
	set("shutdown-timeout", "10")
	set(maxLag, "10")
	spec := ref.Spec.Redis
	if spec.TLS != nil {
		set("tls-cert-file", strconv.Quote(spec.TLS.CertFile))
		set("tls-key-file", strconv.Quote(spec.TLS.KeyFile))
		set("tls-ca-cert-file", strconv.Quote(spec.TLS.CAFile))
		set("tls-replication", "yes")
		set("tls-auth-clients", "no")
		set("port", "0")
	}
	declared := settings(ref)
	for _, name := range slices.Sorted(maps.Keys(declared)) {
		set(name, declared[name]) // writeBlock overrides min-replicas-to-write until a promotion
	}
	for _, module := range spec.Modules {
		set(loadModule, module)
	}
	set("daemonize", "no")
	set("supervised", "no")
	set("set-proc-title", "no")
	set("dir", strconv.Quote(p.Data()))
	for _, file := range [][2]string{{"dbfilename", dumpFile}, {"appenddirname", appendDir}, {"appendfilename", appendFile}} {
		name := r.fileName(file[0], file[1])
		if name != file[1] {
			name = strconv.Quote(name)
		}
		set(file[0], name)
	}
	set("unixsocket", strconv.Quote(p.socket()))
	set("unixsocketperm", "700")
	set("protected-mode", "no") // every user needs a password
	if drill {
		set("port", "0")
		set("appendonly", "no")
	} else {
		set(portSetting(spec), strconv.Itoa(r.Port))
		set("bind", bindAddresses(ref, r))
		set("replica-announce-ip", ref.Host)
		set("replica-announce-port", strconv.Itoa(r.Port))
	}
	set("replica-read-only", "yes")
	set("replica-serve-stale-data", "yes") // so that its position can be queried while the link is down
	for _, name := range slices.Sorted(maps.Keys(accounts)) {
		set("user", userLine(name, accounts[name]))
	}
	return b.String(), nil
}

// bindAddresses returns the node's address. An adopted server keeps its own addresses, unless the
// node's has changed.
func bindAddresses(ref drivers.Ref, r record) string {
	if r.Adopted == nil || r.Adopted.Host != ref.Host {
		return ref.Host
	}
	return strings.Join(strings.Fields(r.Adopted.Settings["bind"]), " ")
}

func hash(secret string) string {
	h := sha256.Sum256([]byte(secret))
	return hex.EncodeToString(h[:])
}

// start starts the server as a read-only replica without a source, unless it is running. It
// returns once the server has loaded its data and responds.
func (d *Driver) start(ctx context.Context, ref drivers.Ref, p resourceDir, r *record, drill bool) error {
	if err := p.checkProvisioned(); err != nil {
		return err
	}
	if r.running(p) {
		if c, err := d.awaitLoaded(ctx, ref, p); err == nil {
			c.Close()
			return nil
		} else if ctx.Err() != nil {
			return err
		}
	}
	if _, err := d.version(ref.Spec.Redis); err != nil {
		return err
	}
	if err := p.kill(ctx); err != nil {
		return err
	}
	previous := lastWorking(ref, p, *r)
	if !drill {
		ref = loadingNewest(ref, p, *r)
		port, err := owned.FreePort(ref, ref.Spec.Redis.Port, r.Port)
		if err != nil {
			return err
		}
		if err := r.change(p, func(r *record) {
			r.PairedPorts = r.PairedPorts || r.Port == 0
			r.Port, r.Server, r.Started, r.MaxMemory = port, ref.Spec.Redis.Server, nil, ""
			r.AgentPassword = cmp.Or(r.AgentPassword, rand.Text())
		}); err != nil {
			return err
		}
	}
	a, err := d.layOut(ref, p, *r, drill)
	if err == nil {
		err = d.launch(ctx, ref, p, a)
	}
	// Fall back to the last working configuration, so that an invalid spec does not keep a
	// crashed server down. Reload still reports the error.
	if err != nil && ctx.Err() == nil && previous != "" && p.configure(a, previous) == nil && d.launch(ctx, ref, p, a) == nil {
		ref.Report(90, "started with the previous configuration: "+err.Error())
		return nil
	}
	if err != nil && ctx.Err() == nil && ref.Spec.Redis.Port == 0 && !drill {
		r.change(p, func(r *record) { r.Port = 0 }) // best effort: the next attempt picks another port
	}
	return err
}

func (p resourceDir) checkProvisioned() error {
	if _, err := os.Stat(p.Data()); errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("there is no data in %s: provision it first: %w", p.Data(), forestall.ErrRefused)
	}
	return nil
}

// running reports whether a server runs in p that the driver can use without a restart.
func (r *record) running(p resourceDir) bool {
	q, runs := p.server()
	return runs && q.State != 'T' && !r.startedByOperator(p, q)
}

// lastWorking returns the redis.conf with which the server last ran, or "" if start must not
// fall back to it, as in a rolling restart, which has its own rollback.
func lastWorking(ref drivers.Ref, p resourceDir, r record) string {
	file, err := os.ReadFile(p.conf())
	conf, ran := string(file), r.Writer || r.Fenced || r.Source != ""
	port := fmt.Sprintf("\n%s %d\n", portSetting(ref.Spec.Redis), cmp.Or(ref.Spec.Redis.Port, r.Port))
	if _, userErr := owned.AccountOf(ref.Spec.Redis.OSUser, defaultOSUser); userErr != nil || err != nil {
		return ""
	}
	if !ran || ref.Restarting || !strings.HasSuffix(conf, "\n"+writeBlock) || !strings.Contains(conf, port) {
		return ""
	}
	return conf
}

// launch runs the server with the redis.conf in p and waits until it responds.
func (d *Driver) launch(ctx context.Context, ref drivers.Ref, p resourceDir, a owned.Account) error {
	cmd := exec.Command(ref.Spec.Redis.Server, p.conf()) // not CommandContext: the server outlives ctx and the agent
	cmd.Dir = p.Data()
	cmd.Env = []string{"PATH=/usr/bin:/bin", "LC_ALL=C.UTF-8", "TZ=UTC", p.Marker(), "FORESTALL_RESOURCE=" + string(ref.Resource), "FORESTALL_GROUP=" + string(ref.Group)}
	cmd.SysProcAttr = a.Attributes()
	child, err := d.watch.Launch(ref.Resource, p.Place, cmd)
	if err != nil {
		return err
	}
	c, err := d.awaitLoaded(ctx, ref, p)
	if err != nil {
		child.Reap()
		return err
	}
	c.Close()
	return nil
}

// logSummary returns the last lines of the server's log.
func (p resourceDir) logSummary() string {
	lines := p.LastLines()
	if len(lines) == 0 {
		return "[empty]"
	}
	// Redis quotes an invalid line of its configuration, which may hold a password hash.
	return forestall.QuoteOutput(passwordHash.ReplaceAllString(strings.Join(lines[max(0, len(lines)-3):], "; "), "#..."))
}

// dialLocal connects to the local server through its socket. An adopted server has
// no such socket until its first restart, and is reached over TCP.
func dialLocal(ctx context.Context, ref drivers.Ref, p resourceDir, user, secret string) (*resp.Conn, error) {
	dir, err := os.Open(p.Run())
	if err != nil {
		return nil, err
	}
	defer dir.Close()
	// A Unix socket path is limited to 107 bytes, so use the short /proc/self/fd path of the
	// socket's directory.
	c, err := resp.Dial(ctx, fmt.Sprintf("/proc/self/fd/%d/s", dir.Fd()), user, secret)
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, unix.ECONNREFUSED) {
		if r, readErr := stateFile.Read(p.Place); readErr == nil && r.Adopted.runs() {
			return redislogin.DialLocal(ctx, ref.Spec.Redis.TLS, r.Address(r.Adopted.Host), user, secret)
		}
	}
	return c, err
}

// loginLocal opens a new connection to the local server. If the password file has changed or is unreadable,
// it logs in as agentUser.
func loginLocal(ctx context.Context, ref drivers.Ref, p resourceDir) (*resp.Conn, error) {
	secret, err := password(ref.Spec.Redis.PasswordFile)
	if err == nil {
		var c *resp.Conn
		if c, err = dialLocal(ctx, ref, p, adminUser, secret); resp.Kind(err) != "WRONGPASS" {
			return c, err
		}
	}
	r, readErr := stateFile.Read(p.Place)
	if readErr != nil || r.AgentPassword == "" {
		return nil, err
	}
	return dialLocal(ctx, ref, p, agentUser, r.AgentPassword)
}

// run sends the commands in order and stops at the first error.
func run(ctx context.Context, c *resp.Conn, commands ...[]string) error {
	for _, command := range commands {
		if _, err := c.Do(ctx, command...); err != nil {
			return err
		}
	}
	return nil
}

// configGet returns the current value of a setting, and false if there is no such setting.
func configGet(ctx context.Context, c *resp.Conn, name string) (value string, ok bool, err error) {
	v, err := c.Do(ctx, "CONFIG", "GET", name)
	if pair, _ := v.([]any); len(pair) == 2 {
		value, ok = pair[1].(string)
	}
	return value, ok, err
}

// awaitLoaded waits until the server has loaded its data, and returns a connection to it. If
// the server exits, it returns an error with the end of the log.
func (d *Driver) awaitLoaded(ctx context.Context, ref drivers.Ref, p resourceDir) (*resp.Conn, error) {
	began := time.Now()
	var load owned.Loading
	for wait := 2 * time.Millisecond; ; wait = min(2*wait, 100*time.Millisecond) {
		c, err := d.connectIfLoaded(ctx, ref, p)
		if err == nil {
			return c, nil
		}
		set, serr := p.members()
		if serr == nil && len(set) == 0 {
			return nil, fmt.Errorf("%w; server log: %s", errExited, p.logSummary())
		}
		// A timeout can also mean that the server is loading, because it responds only between
		// large chunks of data.
		if q, ok := mainProcess(set); ok && (errors.Is(err, errLoading) || errors.Is(err, context.DeadlineExceeded)) {
			load.Note(q)
		} else {
			load = owned.Loading{}
		}
		ref.Report(90, fmt.Sprintf("no response for %v: %v", time.Since(began).Round(time.Second), err))
		if owned.Sleep(ctx, wait) != nil {
			return nil, load.Wrap(fmt.Errorf("no response after %v (%w): %w; server log: %s", time.Since(began).Round(time.Millisecond), ctx.Err(), err, p.logSummary()))
		}
	}
}

var errLoading = errors.New("the server is loading its data")

// connectIfLoaded connects to the local server. It returns errLoading if the server is still
// loading its data.
func (d *Driver) connectIfLoaded(ctx context.Context, ref drivers.Ref, p resourceDir) (*resp.Conn, error) {
	short, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	c, err := connectLocal(short, ref, p)
	if err != nil {
		return nil, err
	}
	s, err := queryState(short, c)
	if err == nil && s.loading {
		err = fmt.Errorf("%w (%s %%)", errLoading, cmp.Or(s.loaded, "0"))
	}
	if err != nil {
		c.Close()
		return nil, err
	}
	return c, nil
}

// stop allows the server up to grace to shut down and send its remaining writes to its
// replicas, and then kills it. It returns once no process of the resource is left. final is
// the position after the last acknowledged write if a primary shut down cleanly, and otherwise
// zero.
func (d *Driver) stop(ctx context.Context, ref drivers.Ref, p resourceDir, grace time.Duration) (final forestall.Position, err error) {
	if q, runs := p.server(); runs && grace > 0 && q.State != 'T' {
		final = stopGracefully(ctx, ref, p, q, grace)
	}
	return final, Stop(ctx, p.String())
}

// stopGracefully pauses writes, sends SIGTERM and waits for up to grace. It returns the final
// position, or zero unless the server exited cleanly.
func stopGracefully(ctx context.Context, ref drivers.Ref, p resourceDir, q procset.Proc, grace time.Duration) forestall.Position {
	ctx, cancel := context.WithTimeout(ctx, grace)
	defer cancel()
	final, err := pauseWrites(ctx, ref, p)
	if err != nil { // without the pause, the position of the last write is unknown
		final = forestall.Position{}
	}
	if final.Known() {
		go dropOtherReplicas(ctx, ref, p, final.Offset)
	}
	forced := final.Known() && shutDownUnsaved(ctx, ref, p)
	if !forced && q.Signal(unix.SIGTERM) != nil || q.Ended(ctx) != nil {
		return forestall.Position{}
	}
	if how := q.Reap(); strings.Contains(how, "signal") || how != "" && !strings.HasSuffix(how, " 0") {
		return forestall.Position{}
	}
	return final
}

// pauseWrites blocks client writes and returns the position after the last acknowledged one.
func pauseWrites(ctx context.Context, ref drivers.Ref, p resourceDir) (forestall.Position, error) {
	c, err := connectLocal(ctx, ref, p)
	if err != nil {
		return forestall.Position{}, err
	}
	defer c.Close()
	if _, err := c.Do(ctx, "CLIENT", "PAUSE", strconv.FormatInt(time.Hour.Milliseconds(), 10), "WRITE"); err != nil {
		return forestall.Position{}, err
	}
	s, err := queryState(ctx, c)
	if err != nil || !s.writer {
		return forestall.Position{}, err
	}
	return s.position(), nil
}

// grace returns how long a graceful stop may take.
func grace(ctx context.Context, ref drivers.Ref) time.Duration {
	return owned.Grace(ctx, ref.Spec.Redis.StopGrace.D())
}
