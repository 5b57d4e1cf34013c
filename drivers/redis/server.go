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

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/drivers/owned"
	"github.com/forestall/forestall/internal/db/resp"
	"github.com/forestall/forestall/internal/file/durable"
	"github.com/forestall/forestall/internal/host/procset"
)

const (
	// self is the user by which the driver comes in.
	self = "forestall"
	// custom is the user of the operating system that Debian gives Redis.
	custom = "redis"
	// nobody is whom a server follows that just started: no port of this host
	// below 1024 is opened but by root.
	nobodyHost, nobodyPort = "127.0.0.1", "1"
	// bolt is how many replicas a server that just started must have before it
	// takes a write: more than anybody has. It binds writers only, and so those
	// that somebody else promoted.
	bolt = "1000000"
	// askFor is how long one look may take, connecting included.
	askFor   = time.Second
	dumpFile = "forestall.rdb"
)

// members finds the whole process set: by program and directory, whoever
// started it, and what we started by the marker.
func (p place) members() ([]procset.Proc, error) {
	data := procset.Resolved(p.Data())
	return procset.Find(func(q procset.Proc) bool {
		return q.Directory() == data && p.isServer(q.Program()) || q.Bears(p.Marker())
	})
}

// isServer reports whether program is Redis, Valkey or the spec's redis.server.
func (p place) isServer(program string) bool {
	if hasServerName(program) {
		return true
	}
	r, err := book.Read(p.Place)
	return err == nil && r.Server != "" && program == procset.Resolved(r.Server)
}

// server finds the one that serves: its parent is not of the set.
func (p place) server() (procset.Proc, bool) {
	set, err := p.members()
	if err != nil {
		return procset.Proc{}, false
	}
	return first(set)
}

func first(set []procset.Proc) (procset.Proc, bool) {
	i := slices.IndexFunc(set, func(q procset.Proc) bool {
		return !slices.ContainsFunc(set, func(other procset.Proc) bool { return other.PID == q.Parent })
	})
	if i < 0 {
		return procset.Proc{}, false
	}
	return set[i], true
}

// look finds the whole process set, and the one of it that serves.
func (p place) look() (procset.Proc, []procset.Proc, error) {
	set, err := p.members()
	q, _ := first(set)
	return q, set, err
}

// kill returns nil when the whole process set was seen empty.
func (p place) kill(ctx context.Context) error { return owned.Kill(ctx, p.members) }

// Stop kills all processes of the resource in dir, including those of a drill, and
// returns nil once none is left. The guardian uses it, so it needs no agent or epoch
// and writes nothing to disk.
func Stop(ctx context.Context, dir string) error {
	p := placeOf(dir)
	for _, q := range []place{p, {p.Drill()}} {
		if err := q.kill(ctx); err != nil {
			return fmt.Errorf("stop %s: %w", q, err)
		}
	}
	return nil
}

// password is the one line of a file.
func password(path string) (string, error) {
	b, err := os.ReadFile(path)
	if err != nil {
		return "", fmt.Errorf("read the password: %w", err)
	}
	word := strings.TrimRight(string(b), "\r\n")
	plain := word != ""
	for _, r := range word {
		plain = plain && r >= ' ' && r <= '~'
	}
	if !plain {
		return "", fmt.Errorf("the password in %s must be one line of printable ASCII: %w", path, forestall.ErrInvalid)
	}
	return word, nil
}

// layOut makes the directories and the configuration. What is on disk never
// makes a writer, whoever starts it: it follows nobody, read-only, and with a
// bolt before the first write (docs/adr/0072). It has hashes of passwords only.
func (d *Driver) layOut(ref drivers.Ref, p place, r record, drill bool) (owned.Account, error) {
	a, err := owned.AccountOf(ref.Spec.Redis.OSUser, custom)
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
	return a, p.configure(a, text+gate)
}

// gate ends each configuration with which we start a server.
const gate = "replicaof " + nobodyHost + " " + nobodyPort + "\nmin-replicas-to-write " + bolt + "\n"

// conf is the file that a server of p reads.
func (p place) conf() string { return filepath.Join(p.Conf(), "redis.conf") }

func (p place) configure(a owned.Account, text string) error {
	if err := durable.WriteFile(p.conf(), []byte(text), 0o640); err != nil || !a.SwitchTo {
		return err
	}
	return os.Chown(p.conf(), 0, a.GID)
}

// configuration is redis.conf, but for the gate.
func configuration(ref drivers.Ref, p place, r record, drill bool) (string, error) {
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
	declared := settings(ref)
	for _, name := range slices.Sorted(maps.Keys(declared)) {
		set(name, declared[name]) // the gate overrides min-replicas-to-write until a promotion
	}
	set("daemonize", "no")
	set("supervised", "no")
	set("set-proc-title", "no")
	set("dir", strconv.Quote(p.Data()))
	set("dbfilename", dumpFile)
	set("appenddirname", "forestall-aof")
	set("appendfilename", "forestall.aof")
	set("unixsocket", strconv.Quote(p.socket()))
	set("unixsocketperm", "700")
	set("protected-mode", "no") // nobody comes in without a password
	if drill {
		set("port", "0")
		set("appendonly", "no")
	} else {
		set("port", strconv.Itoa(r.Port))
		set("bind", ref.Host)
		set("replica-announce-ip", ref.Host)
		set("replica-announce-port", strconv.Itoa(r.Port))
	}
	set("replica-read-only", "yes")
	set("replica-serve-stale-data", "yes") // how far it is can be asked
	for _, name := range slices.Sorted(maps.Keys(accounts)) {
		set("user", userLine(name, accounts[name]))
	}
	return b.String(), nil
}

func hash(word string) string {
	h := sha256.Sum256([]byte(word))
	return hex.EncodeToString(h[:])
}

// start brings the server up, as a replica of nobody that takes no write, and
// returns when it answers.
func (d *Driver) start(ctx context.Context, ref drivers.Ref, p place, r *record, drill bool) error {
	if _, err := os.Stat(p.Data()); errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("there is no data in %s: provision it first: %w", p.Data(), forestall.ErrRefused)
	}
	if q, runs := p.server(); runs && q.State != 'T' {
		if c, err := d.answering(ctx, ref, p); err == nil {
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
		port, err := owned.FreePort(ref, ref.Spec.Redis.Port, r.Port)
		if err != nil {
			return err
		}
		if err := r.change(p, func(r *record) {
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
	// An invalid spec must not keep a crashed server down. Reload goes on reporting it.
	if err != nil && ctx.Err() == nil && previous != "" && p.configure(a, previous) == nil && d.launch(ctx, ref, p, a) == nil {
		ref.Report(90, "started with the previous configuration: "+err.Error())
		return nil
	}
	if err != nil && ctx.Err() == nil && ref.Spec.Redis.Port == 0 && !drill {
		r.change(p, func(r *record) { r.Port = 0 }) //nolint:errcheck // only a better chance for the next try
	}
	return err
}

// lastWorking returns the redis.conf with which the server last ran, or "" if
// start must not fall back to it. A rolling restart has its own rollback.
func lastWorking(ref drivers.Ref, p place, r record) string {
	file, err := os.ReadFile(p.conf())
	conf, ran := string(file), r.Writer || r.Fenced || r.Source != ""
	port := fmt.Sprintf("\nport %d\n", cmp.Or(ref.Spec.Redis.Port, r.Port))
	if _, userErr := owned.AccountOf(ref.Spec.Redis.OSUser, custom); userErr != nil || err != nil {
		return ""
	}
	if !ran || ref.Restarting || !strings.HasSuffix(conf, "\n"+gate) || !strings.Contains(conf, port) {
		return ""
	}
	return conf
}

// launch runs the server with the redis.conf in p and waits until it responds.
func (d *Driver) launch(ctx context.Context, ref drivers.Ref, p place, a owned.Account) error {
	cmd := exec.Command(ref.Spec.Redis.Server, p.conf()) // it outlives ctx and us
	cmd.Dir = p.Data()
	cmd.Env = []string{"PATH=/usr/bin:/bin", "LC_ALL=C.UTF-8", "TZ=UTC", p.Marker(), "FORESTALL_RESOURCE=" + string(ref.Resource), "FORESTALL_GROUP=" + string(ref.Group)}
	cmd.SysProcAttr = a.Attributes()
	child, err := d.watch.Launch(ref.Resource, p.Place, cmd)
	if err != nil {
		return err
	}
	c, err := d.answering(ctx, ref, p)
	if err != nil {
		child.Reap()
		return err
	}
	c.Close()
	return nil
}

// lastWords is the end of the log.
func (p place) lastWords() string {
	lines := p.LastLines()
	if len(lines) == 0 {
		return "none"
	}
	// Redis quotes an invalid line of its configuration, which may hold a password hash.
	return passwordHash.ReplaceAllString(strings.Join(lines[max(0, len(lines)-3):], "; "), "#...")
}

// here connects to the local server through its socket. If the password file has
// changed or is unreadable, it logs in as agentUser.
func here(ctx context.Context, ref drivers.Ref, p place) (*resp.Conn, error) {
	dir, err := os.Open(p.Run())
	if err != nil {
		return nil, err
	}
	defer dir.Close() //nolint:errcheck // only passed through
	// A socket path is limited to 107 bytes, so go through the open directory.
	socket := fmt.Sprintf("/proc/self/fd/%d/s", dir.Fd())
	word, err := password(ref.Spec.Redis.PasswordFile)
	if err == nil {
		var c *resp.Conn
		if c, err = resp.Dial(ctx, socket, self, word); resp.Kind(err) != "WRONGPASS" {
			return c, err
		}
	}
	r, readErr := book.Read(p.Place)
	if readErr != nil || r.AgentPassword == "" {
		return nil, err
	}
	return resp.Dial(ctx, socket, agentUser, r.AgentPassword)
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

// answering waits until the server has its data and answers; it ends early when
// the server does, with what it last said.
func (d *Driver) answering(ctx context.Context, ref drivers.Ref, p place) (*resp.Conn, error) {
	began := time.Now()
	var load owned.Loading
	for wait := 2 * time.Millisecond; ; wait = min(2*wait, 100*time.Millisecond) {
		c, err := d.asked(ctx, ref, p)
		if err == nil {
			return c, nil
		}
		set, serr := p.members()
		if serr == nil && len(set) == 0 {
			return nil, fmt.Errorf("the server exited during startup; server log: %s", p.lastWords())
		}
		// A loading server responds only between large parts of its data.
		if q, ok := first(set); ok && (errors.Is(err, errLoading) || errors.Is(err, context.DeadlineExceeded)) {
			load.Note(q)
		} else {
			load = owned.Loading{}
		}
		ref.Report(90, fmt.Sprintf("no response for %v: %v", time.Since(began).Round(time.Second), err))
		if owned.Sleep(ctx, wait) != nil {
			return nil, load.Wrap(fmt.Errorf("no response after %v (%w): %w; server log: %s", time.Since(began).Round(time.Millisecond), ctx.Err(), err, p.lastWords()))
		}
	}
}

var errLoading = errors.New("the server is loading its data")

// asked gives a connection to a server that has loaded its data.
func (d *Driver) asked(ctx context.Context, ref drivers.Ref, p place) (*resp.Conn, error) {
	short, cancel := context.WithTimeout(ctx, askFor)
	defer cancel()
	c, err := here(short, ref, p)
	if err != nil {
		return nil, err
	}
	s, err := look(short, c)
	if err == nil && s.loading {
		err = fmt.Errorf("%w (%s %%)", errLoading, cmp.Or(s.loaded, "0"))
	}
	if err != nil {
		c.Close()
		return nil, err
	}
	return c, nil
}

// ask looks at the server in p, on a fresh connection.
func ask(ctx context.Context, ref drivers.Ref, p place) (state, error) {
	c, err := here(ctx, ref, p)
	if err != nil {
		return state{}, err
	}
	defer c.Close()
	return look(ctx, c)
}

// stop ends the server: with grace, so that it hands all it has to those who
// follow, then at once; and returns when the set was seen empty. final is the
// position after its last acknowledgement, where all of that is on disk.
func (d *Driver) stop(ctx context.Context, ref drivers.Ref, p place, grace time.Duration) (final forestall.Position, err error) {
	if q, runs := p.server(); runs && grace > 0 && q.State != 'T' {
		final = softly(ctx, ref, p, q, grace)
	}
	return final, Stop(ctx, p.String())
}

// softly has a server end by itself, within grace.
func softly(ctx context.Context, ref drivers.Ref, p place, q procset.Proc, grace time.Duration) forestall.Position {
	ctx, cancel := context.WithTimeout(ctx, grace)
	defer cancel()
	final, err := quiet(ctx, ref, p)
	if err != nil { // then its end says nothing of its last write
		final = forestall.Position{}
	}
	if final.Known() {
		skipSilentReplicas(ctx, ref, p, final.Offset)
	}
	if q.Signal(unix.SIGTERM) != nil || q.Ended(ctx) != nil {
		return forestall.Position{}
	}
	if how := q.Reap(); strings.Contains(how, "signal") || how != "" && !strings.HasSuffix(how, " 0") {
		return forestall.Position{}
	}
	return final
}

// quiet has the server take no more writes and gives the position after the last
// one that it acknowledged.
func quiet(ctx context.Context, ref drivers.Ref, p place) (forestall.Position, error) {
	c, err := here(ctx, ref, p)
	if err != nil {
		return forestall.Position{}, err
	}
	defer c.Close()
	if _, err := c.Do(ctx, "CLIENT", "PAUSE", strconv.FormatInt(time.Hour.Milliseconds(), 10), "WRITE"); err != nil {
		return forestall.Position{}, err
	}
	s, err := look(ctx, c)
	if err != nil || !s.writer {
		return forestall.Position{}, err
	}
	return s.position(), nil
}

// grace is how long a graceful stop may take.
func grace(ctx context.Context, ref drivers.Ref) time.Duration {
	return owned.Grace(ctx, ref.Spec.Redis.StopGrace.D())
}
