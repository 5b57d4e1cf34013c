package hostsetup

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/forestall/forestall/api/client"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/file/durable"
	"github.com/forestall/forestall/internal/install/setup"
	"github.com/forestall/forestall/internal/net/tlsx"
)

// attemptFile holds the attempt in progress, so that the next one can undo it after a crash. It is
// removed before the agent starts, so a host that has it has run no workload.
const attemptFile = setup.ConfigDir + "/setup.json"

// undoLimit is the time for undoing an attempt, whose own time may be over.
const undoLimit = 30 * time.Second

// attempt records what is needed to undo a setup.
type attempt struct {
	Name string `json:"name"`
	// Token has the secret with which a joining host can withdraw, and the servers' addresses.
	Token string      `json:"token,omitempty"`
	Files setup.Files `json:"files"`
	// NewServer is set unless the host had a server before.
	NewServer bool `json:"new_server,omitempty"`
}

// begin records the host's files before a setup changes them.
func (h *host) begin(token string) (*attempt, error) {
	a := &attempt{Name: h.Name, Token: token, NewServer: !setup.Exists(serverConfig)}
	paths := []string{agentConfig, setup.AgentDataDir}
	if a.NewServer {
		paths = append(paths, serverConfig, serverKeys, serverKeys+".new", setup.ServerDataDir)
	}
	a.Files = setup.NoteFiles(paths...)
	return a, a.save()
}

// noteLogin adds root's login for the cluster to the files that an undo restores.
func (h *host) noteLogin(a *attempt) error {
	dir := filepath.Join(filepath.Dir(h.contexts()), h.Cluster)
	a.Files = append(a.Files, setup.NoteFiles(h.contexts(), dir, dir+"/ca.crt", dir+"/node.crt", dir+"/node.key")...)
	return a.save()
}

func (a *attempt) save() error {
	data, err := json.Marshal(a)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(setup.ConfigDir, 0o755); err != nil {
		return err
	}
	return durable.WriteFile(attemptFile, data, 0o600)
}

// finish starts the agent, which completes the attempt.
func (h *host) finish(ctx context.Context) error {
	if err := os.Remove(attemptFile); err != nil {
		return err
	}
	return h.start(ctx, agentUnit)
}

// undoInterrupted undoes an earlier attempt that did not end.
func (h *host) undoInterrupted(ctx context.Context) error {
	data, err := os.ReadFile(attemptFile)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	var a attempt
	if err == nil {
		err = json.Unmarshal(data, &a)
	}
	if err == nil && a.Token == "" && setup.Exists(serverConfig) {
		return os.Remove(attemptFile) // init has created the cluster, which may be in use by now
	}
	if err == nil {
		h.progress("undoing an earlier attempt that was interrupted")
		err = a.undo(ctx)
	}
	if err != nil {
		return fmt.Errorf("an earlier attempt was not undone: %w\nto keep this host as it is, delete %s", err, attemptFile)
	}
	return nil
}

// fail undoes a, and returns cause with the state in which that leaves the host.
func (h *host) fail(ctx context.Context, a *attempt, cause error) error {
	h.progress("the setup has failed; undoing it")
	if err := errors.Join(a.save(), a.undo(ctx)); err != nil {
		return fmt.Errorf("%w\nthe attempt was not undone: %v\nrepeat this command to undo it and try again", cause, err)
	}
	return fmt.Errorf("%w\nnothing was changed", cause)
}

// undo removes what the attempt has added to the cluster, and then to the host. A new server keeps
// running until the cluster has removed it, because the quorum may need its vote.
func (a *attempt) undo(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), undoLimit)
	defer cancel()
	if err := a.checkUnused(ctx); err != nil {
		return err
	}
	if err := a.withdraw(ctx); err != nil {
		return err
	}
	units := []string{agentUnit}
	if a.NewServer {
		units = append(units, serverUnit)
	}
	for _, unit := range units {
		if systemctl(ctx, "is-enabled", unit) == nil || systemctl(ctx, "is-active", unit) == nil {
			if err := systemctl(ctx, "disable", "--now", unit); err != nil {
				return err
			}
		}
	}
	if err := a.Files.Restore(); err != nil {
		return err
	}
	return os.Remove(attemptFile)
}

// checkUnused returns an error if the undo could delete a workload's data or a cluster that is in
// use. An operator may have completed an interrupted attempt manually.
func (a *attempt) checkUnused(ctx context.Context) error {
	resources := filepath.Join(setup.AgentDataDir, "resources")
	added := a.Files.Added()
	if entries, _ := os.ReadDir(resources); len(entries) > 0 && (slices.Contains(added, resources) || slices.Contains(added, setup.AgentDataDir)) {
		return fmt.Errorf("%s has workloads", resources)
	}
	if systemctl(ctx, "is-active", agentUnit) == nil {
		return errors.New("the agent is running")
	}
	return nil
}

func (a *attempt) withdraw(ctx context.Context) error {
	if a.Token == "" {
		return nil
	}
	token, err := tlsx.ParseHostToken(a.Token)
	if err != nil {
		return err
	}
	c, err := dialAnonymously(token)
	if err != nil {
		return err
	}
	defer c.Close()
	var refused error
	return errors.Join(await(ctx, func(ctx context.Context) error {
		_, err := c.HostAdmission.WithdrawHost(ctx, &forestallpb.WithdrawHostRequest{Name: a.Name, Token: token.JoinToken.String()})
		if errors.Is(err, forestall.ErrUnknown) { // it was never admitted, or has already withdrawn
			return nil
		}
		if errors.Is(err, forestall.ErrRefused) {
			refused, err = err, nil
		}
		return err
	}), refused)
}

// dialAnonymously connects to the token's servers, and trusts only the token's CA.
func dialAnonymously(token tlsx.HostToken) (*client.Client, error) {
	return client.Dial(client.Config{Addresses: token.Servers, TLS: tlsx.PinnedConfig(token.CAHash, "h2")})
}
