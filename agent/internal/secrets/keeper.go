// Package secrets keeps this node's copies of generated passwords (docs/adr/0370). They are files, so
// restarts and promotions need no server, and drivers treat them like any other password file.
package secrets

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/forestall/forestall/agent/internal/assignment"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/backoff"
	"github.com/forestall/forestall/internal/spec/specref"
)

const (
	// keepUnused is how long a copy outlives its last use. A task can precede or follow the assignment
	// of its resource.
	keepUnused = time.Minute
	// awaitTimeout limits a task's wait for a missing secret.
	awaitTimeout = 5 * time.Second
	callTimeout  = 3 * time.Second
	// minRetry and maxRetry pace the passes while a secret is missing or not in effect.
	minRetry, maxRetry = 200 * time.Millisecond, 2 * time.Second
)

// Config configures a Keeper.
type Config struct {
	Dir        Dir
	Assignment func() *assignment.Assignment
	// Sync calls the leader.
	Sync func(context.Context, *forestallpb.SyncSecretsRequest) (*forestallpb.SyncSecretsResponse, error)
	// Check returns nil if a local resource accepts the password of the account in a spec field.
	Check func(ctx context.Context, as assignment.Assigned, field string) error
	// Changed is called after a password file of a group has changed.
	Changed func(forestall.GroupID)
	Log     *slog.Logger
}

// Keeper fetches the secrets that the node needs, reports whether they are in effect, and removes the others.
type Keeper struct {
	cfg       Config
	wake      chan struct{}
	announced atomic.Uint64

	mu       sync.Mutex       // guards lastUsed
	lastUsed map[id]time.Time // of every secret that is needed or stored

	// The following fields are used only by Run.
	held     map[id]record
	synced   uint64             // the version that was announced before the last call
	results  map[checked]string // an empty result is final
	reported string             // describes the last request that the leader answered in full
}

// checked identifies one check of a password.
type checked struct {
	id
	password [2]string // see record.passwords
	account  forestall.Account
	resource forestall.ResourceID
	active   bool // a promoted standby may lack the former primary's last change
}

// New loads the stored secrets. Call it before anything reads their files.
func New(cfg Config) *Keeper {
	k := &Keeper{cfg: cfg, wake: make(chan struct{}, 1), lastUsed: map[id]time.Time{}}
	var err error
	if k.held, err = cfg.Dir.load(); err != nil {
		cfg.Log.Warn("a stored secret is damaged; requesting it again", "err", err)
	}
	for i := range k.held {
		k.lastUsed[i] = time.Now()
	}
	return k
}

// Wake has the keeper look at the current assignment. It never blocks.
func (k *Keeper) Wake() {
	select {
	case k.wake <- struct{}{}:
	default:
	}
}

// Announce passes on the version in a leader's acknowledgement. It never blocks.
func (k *Keeper) Announce(version uint64) {
	if k.announced.Swap(version) != version {
		k.Wake()
	}
}

func (k *Keeper) use(spec forestall.GroupSpec, hosts bool) {
	k.mu.Lock()
	defer k.mu.Unlock()
	for _, name := range specref.SecretsNeeded(spec, hosts) {
		if i := (id{spec.ID, name}); i.valid() {
			k.lastUsed[i] = time.Now()
		}
	}
}

// Await returns once the node has the secrets for a task, or with an error after a few seconds.
func (k *Keeper) Await(ctx context.Context, spec forestall.GroupSpec) error {
	k.use(spec, true)
	ctx, cancel := context.WithTimeout(ctx, awaitTimeout)
	defer cancel()
	for _, name := range spec.SecretNames() {
		missing := func() bool { _, err := os.Stat(k.cfg.Dir.Path(spec.ID, name)); return err != nil }
		if missing() {
			k.Wake()
		}
		for missing() {
			if !backoff.Sleep(ctx, 20*time.Millisecond) {
				return fmt.Errorf("secret %s has not reached this node; see forestall secret list %s and the agent's log", name, spec.ID)
			}
		}
	}
	return nil
}

// Run keeps the secrets up to date until ctx ends.
func (k *Keeper) Run(ctx context.Context) {
	for try, failing := 0, false; ; try++ {
		settled, err := k.pass(ctx)
		if err != nil && !failing && ctx.Err() == nil {
			k.cfg.Log.Warn("cannot update the generated secrets; the stored ones stay in use", "err", err)
		}
		failing = err != nil
		wait := min(minRetry<<min(try, 8), maxRetry)
		if settled && !failing {
			try, wait = -1, keepUnused/2
		}
		select {
		case <-ctx.Done():
			return
		case <-k.wake:
		case <-time.After(wait):
		}
	}
}

// pass does one round of work. It reports whether all secrets are present and in effect.
func (k *Keeper) pass(ctx context.Context) (settled bool, err error) {
	current := k.cfg.Assignment()
	if current.Message() == nil { // the stored assignment may have been lost, so nothing is known to be unused
		k.mu.Lock()
		for i := range k.held {
			k.lastUsed[i] = time.Now()
		}
		k.mu.Unlock()
	}
	began := time.Now()
	for n := range current.Resources {
		k.use(current.Resources[n].Spec, current.Resources[n].Own)
	}
	wanted := k.removeUnused(began)
	if len(wanted) == 0 && len(k.cfg.Dir.routed(current)) == 0 {
		if current.Message() != nil {
			err = k.cfg.Dir.saveSwaps(nil, nil)
		}
		return true, err
	}
	// The leader comes first, because a check of an unresponsive server takes long.
	if err := k.sync(ctx, current, wanted); err != nil {
		return false, err
	}
	settled = k.check(ctx, current)
	err = k.sync(ctx, current, wanted)
	return settled && k.reported != "", err
}

// removeUnused deletes the copies that have not been used for a while, and returns the other secrets.
func (k *Keeper) removeUnused(now time.Time) (wanted []id) {
	k.mu.Lock()
	lastUsed := maps.Clone(k.lastUsed)
	maps.DeleteFunc(k.lastUsed, func(i id, at time.Time) bool { _, held := k.held[i]; return !held && now.Sub(at) > keepUnused })
	k.mu.Unlock()
	for i, at := range lastUsed {
		if now.Sub(at) <= keepUnused {
			wanted = append(wanted, i)
		} else if err := k.cfg.Dir.remove(i); err != nil {
			k.cfg.Log.Warn("cannot delete a secret that this node no longer needs", "group", i.group, "err", err)
		} else {
			delete(k.held, i)
		}
	}
	slices.SortFunc(wanted, func(a, b id) int { return cmp.Or(cmp.Compare(a.group, b.group), cmp.Compare(a.name, b.name)) })
	return wanted
}

// check logs in to the local resources that have not accepted a password yet, and reports whether all have now.
func (k *Keeper) check(ctx context.Context, current *assignment.Assignment) bool {
	results, accepted := map[checked]string{}, true
	for _, as := range current.Resources {
		if r := as.Resource; !as.Own || !r.ShouldRun() && !r.IsActive() {
			continue
		}
		for _, account := range as.Spec.Accounts() {
			name, generated := forestall.SecretName(account.PasswordFile)
			i := id{as.Spec.ID, name}
			c := checked{i, k.held[i].passwords(), account, as.Resource.ID, as.Resource.IsActive()}
			if !generated || k.held[i].Value == "" {
				continue
			}
			results[c] = ""
			if problem, done := k.results[c]; done && problem == "" {
				continue
			}
			limited, cancel := context.WithTimeout(ctx, callTimeout)
			if err := k.cfg.Check(limited, as, account.Field); err != nil {
				results[c], accepted = err.Error(), false
			}
			cancel()
		}
	}
	k.results = results
	return accepted
}

// sync calls the leader if either side has news, and stores the values in its response.
func (k *Keeper) sync(ctx context.Context, current *assignment.Assignment, wanted []id) error {
	request := &forestallpb.SyncSecretsRequest{Routed: k.cfg.Dir.routed(current)}
	summary := fmt.Sprintln(request.GetRouted())
	for _, i := range wanted {
		one := &forestallpb.NodeSecret{Group: string(i.group), Name: i.name, Sealed: k.held[i].Sealed, Resources: map[string]string{}}
		for c, problem := range k.results {
			if c.id == i && c.password == k.held[i].passwords() {
				one.Resources[string(c.resource)] = max(one.Resources[string(c.resource)], problem) // several accounts can share a secret
			}
		}
		request.Secrets = append(request.Secrets, one)
		summary += fmt.Sprintln(i, one.GetSealed(), one.GetResources())
	}
	if summary == k.reported && k.announced.Load() == k.synced {
		return nil
	}
	announced := k.announced.Load()
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	k.reported = ""
	response, err := k.cfg.Sync(ctx, request)
	if err == nil {
		err = k.cfg.Dir.saveSwaps(request.GetRouted(), response.GetSwaps())
	}
	if err != nil {
		return err
	}
	missing := map[id]bool{}
	for _, i := range wanted {
		missing[i] = true
	}
	for _, one := range response.GetSecrets() {
		i, next := id{forestall.GroupID(one.GetGroup()), one.GetName()}, record{Value: one.GetValue(), Previous: one.GetPrevious(), Sealed: one.GetSealed()}
		if !missing[i] || next.Value == "" {
			continue
		}
		delete(missing, i)
		if err := k.store(i, next); err != nil {
			return err
		}
	}
	if k.synced = announced; len(missing) == 0 {
		k.reported = summary
	}
	return nil
}

func (k *Keeper) store(i id, next record) error {
	last := k.held[i]
	if bytes.Equal(last.Sealed, next.Sealed) {
		return k.cfg.Dir.publish(i, last)
	}
	if err := k.cfg.Dir.save(i, next); err != nil {
		return fmt.Errorf("store secret %s of group %s: %w", i.name, i.group, err)
	}
	if k.held[i] = next; next.passwords() != last.passwords() {
		k.cfg.Log.Info("received a secret", "group", i.group, "reason", i.name)
		k.cfg.Changed(i.group)
	}
	return nil
}
