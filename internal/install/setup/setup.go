// Package setup holds what the commands that bootstrap or join a host have in common:
// flags, the choice of addresses, the configuration file and the systemd unit.
package setup

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/forestall/forestall/internal/file/durable"
	"github.com/forestall/forestall/internal/net/httpauth"
	"github.com/forestall/forestall/internal/net/tlsx"
)

// Where the systemd units expect their files.
const (
	ConfigDir     = "/etc/forestall"
	ServerDataDir = "/var/lib/forestall"
	AgentDataDir  = "/var/lib/forestall-agent"
)

// RootContexts is the CLI's file of contexts where HOME is not set, as under cloud-init.
const RootContexts = "/root/.config/forestall/config.yaml"

// Host describes the server or agent to set up.
type Host struct {
	Role    string // server or agent
	Name    string
	Address string // without a port
	Config  string
	DataDir string
	Servers []string // empty for the first server
	Token   string
	Timeout time.Duration
	Out     io.Writer

	gossipPort int
	gossipIP   string // set if Address is a name that this host maps to a loopback address
	tokenFile  string
	joins      bool
	noStart    bool
}

// Flags defines the common flags. nameFlag is the flag for the host's name in the
// cluster. The command "join" also takes servers and a token.
func (h *Host) Flags(command, nameFlag, dataDir string) *flag.FlagSet {
	fs := flag.NewFlagSet(h.program()+" "+command, flag.ContinueOnError)
	fs.StringVar(&h.Name, nameFlag, "", "name in the cluster (default: the host name)")
	fs.StringVar(&h.Address, "address", "", "host name or IP address at which other hosts reach this one (default: detected)")
	fs.StringVar(&h.Config, "config", h.unitConfig(), "configuration file to create")
	fs.StringVar(&h.DataDir, "data-dir", dataDir, "data directory")
	fs.IntVar(&h.gossipPort, "gossip-port", 0, "gossip port (default 7500, or 7501 if the host has both a server and an agent)")
	fs.BoolVar(&h.noStart, "no-start", false, "do not enable and start the systemd unit")
	fs.DurationVar(&h.Timeout, "timeout", 2*time.Minute, "time limit of the command")
	if h.joins = command == "join"; h.joins {
		fs.Func("servers", "comma-separated running servers, as `HOST[:PORT]`", h.addServers)
		fs.StringVar(&h.Token, "token", "", "join token (default: FORESTALL_JOIN_TOKEN)")
		fs.StringVar(&h.tokenFile, "token-file", "", "file that contains the join token")
	}
	return fs
}

func (h *Host) program() string    { return "forestall-" + h.Role }
func (h *Host) unitConfig() string { return filepath.Join(ConfigDir, h.Role+".yaml") }

// Parse reads the command line. For a host without a configuration file, it also fills
// in the defaults. All of its errors are usage errors.
func (h *Host) Parse(ctx context.Context, fs *flag.FlagSet, args []string) (err error) {
	if err := fs.Parse(args); err != nil {
		return err
	}
	if fs.NArg() > 0 {
		return errors.New("this command takes only flags; see -help")
	}
	for _, path := range []*string{&h.Config, &h.DataDir} {
		if *path, err = filepath.Abs(*path); err != nil {
			return err
		}
	}
	if h.joins {
		if len(h.Servers) == 0 {
			return errors.New("-servers is required: give the host name or address of a running server")
		}
		if err := h.readToken(); err != nil {
			return err
		}
	}
	if h.Configured() {
		fmt.Fprintf(h.Out, "%s exists and takes precedence over the flags; edit it to change a setting\n", h.Config)
		return nil
	}
	if h.Name == "" {
		if h.Name, err = DefaultName(); err != nil {
			return err
		}
	}
	return h.ChooseAddress(ctx)
}

// DefaultName returns the host name in the form of a name in the cluster.
func DefaultName() (string, error) {
	name, err := os.Hostname()
	return strings.ReplaceAll(strings.ToLower(name), "_", "-"), err
}

func (h *Host) readToken() (err error) {
	if h.tokenFile != "" {
		if h.Token != "" {
			return errors.New("give either -token or -token-file")
		}
		if h.Token, err = httpauth.ReadSecret(h.tokenFile); err != nil {
			return fmt.Errorf("-token-file: %w", err)
		}
	}
	if h.Token = strings.TrimSpace(cmp.Or(h.Token, os.Getenv("FORESTALL_JOIN_TOKEN"))); h.Token == "" {
		return fmt.Errorf("-token or -token-file is required; create a token with: forestall token create --role %s", h.Role)
	}
	_, err = tlsx.ParseToken(h.Token)
	return err
}

// Configured reports whether the configuration file exists.
func (h *Host) Configured() bool { return Exists(h.Config) }

// Exists reports whether there is a file or directory at path.
func Exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

// Prepare checks that the configuration can be written and that the addresses are free,
// so that a predictable failure does not use up the token. It also resets the umask.
func (h *Host) Prepare(addresses ...string) error {
	ResetUmask()
	for _, dir := range []string{filepath.Dir(h.Config), filepath.Dir(h.DataDir)} {
		if err := os.MkdirAll(dir, 0o755); err != nil {
			return fmt.Errorf("%w; run this command as root, or set -config and -data-dir", err)
		}
	}
	probe, err := os.CreateTemp(filepath.Dir(h.Config), ".setup")
	if err != nil {
		return fmt.Errorf("cannot create %s: %w; run this command as root, or set -config and -data-dir", h.Config, errors.Unwrap(err))
	}
	if err := errors.Join(probe.Close(), os.Remove(probe.Name())); err != nil {
		return err
	}
	for _, address := range addresses {
		if err := available(address); err != nil {
			return fmt.Errorf("%w; stop the program that uses the port, or choose another (see -help)", err)
		}
	}
	return nil
}

// WriteConfig creates the configuration file from the given keys of config, in order.
func (h *Host) WriteConfig(config any, keys ...string) error {
	data, err := json.Marshal(config)
	if err != nil {
		return err
	}
	var values map[string]json.RawMessage
	if err := json.Unmarshal(data, &values); err != nil {
		return err
	}
	text := fmt.Appendf(nil, "# See reference/config.md in the manual. Restart %s after a change.\n", h.program())
	for _, key := range keys {
		if value, set := values[key]; set {
			text = fmt.Appendf(text, "%s: %s\n", key, value)
		}
	}
	if err := durable.WriteFile(h.Config, text, 0o600); err != nil {
		return err
	}
	fmt.Fprintf(h.Out, "wrote %s\n", h.Config)
	return nil
}
