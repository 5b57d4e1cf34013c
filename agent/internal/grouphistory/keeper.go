// Package grouphistory makes a group's metric history follow it to a new instance
// (docs/adr/0313). A resource that has become active continues the best history that any of the
// group's nodes has. A standby's node keeps a copy on disk, in case the active host is lost.
package grouphistory

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/forestall/forestall/agent/evidence"
	"github.com/forestall/forestall/agent/internal/assignment"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/backoff"
	"github.com/forestall/forestall/internal/series/history"
)

const (
	checkEvery   = 10 * time.Second
	fetchEvery   = 2 * time.Second // while several requests are due
	fetchTimeout = 30 * time.Second
	// A copy is refreshed when its age equals its length, within these bounds.
	firstRefresh, lastRefresh = 10 * time.Minute, 6 * time.Hour
	// searchFor is how long after its activation a resource retries failed requests.
	searchFor = history.Day
)

var retry = backoff.Policy{Min: 20 * time.Second, Max: time.Hour}

// Fetch gets the best history of a group from other nodes.
type Fetch func(context.Context, *forestallpb.FetchHistoryRequest) (*forestallpb.FetchHistoryResponse, error)

// Config configures a Keeper.
type Config struct {
	Dir        string // for the copies
	Pipeline   *evidence.Pipeline
	Assignment func() *assignment.Assignment
	Log        *slog.Logger
}

// Keeper exchanges the histories of a node's groups with other nodes. Its methods may be called
// while Run is running.
type Keeper struct {
	cfg      Config
	offering chan struct{}                    // only one history is encoded at a time
	searches map[forestall.ResourceID]*search // used only by Run
	watched  atomic.Pointer[[]forestall.WatchedSeries]

	mu     sync.Mutex // guards copies
	copies map[forestall.GroupID]evidence.HistoryInfo
}

// search is the state of the requests for one local resource.
type search struct {
	resource forestall.ResourceID
	group    forestall.GroupID
	seam     int64     // when the resource became active; 0 if it needs only a copy
	due      time.Time // zero if no further request is needed
	failures int
	err      error // of the latest request
}

// New returns a Keeper.
func New(cfg Config) *Keeper {
	return &Keeper{cfg: cfg, offering: make(chan struct{}, 1), copies: map[forestall.GroupID]evidence.HistoryInfo{}}
}

// Run gets the histories that the local resources need, one at a time, until ctx ends.
func (k *Keeper) Run(ctx context.Context, fetch Fetch) {
	k.loadCopies()
	for pause := checkEvery; backoff.Sleep(ctx, pause); {
		pause = checkEvery
		if s := k.next(time.Now()); s != nil {
			k.attempt(ctx, s, fetch)
			pause = fetchEvery
		}
		k.describe()
	}
}

// next updates the searches and copies to match the assignment. It returns a search that is due,
// preferably of an active resource, or nil.
func (k *Keeper) next(now time.Time) (due *search) {
	searches, hosted := map[forestall.ResourceID]*search{}, map[forestall.GroupID]bool{}
	current := k.cfg.Assignment()
	for i := range current.Resources {
		r := &current.Resources[i].Resource
		if !current.Resources[i].Own {
			continue
		}
		hosted[r.Group] = true
		s := &search{resource: r.ID, group: r.Group, due: now}
		if r.IsActive() {
			if s.seam = k.cfg.Pipeline.GroupHistories(r.Group)[r.ID].Seam; s.seam < now.Unix()-searchFor {
				continue
			}
		} else if r.Role != forestall.RoleStandby {
			continue
		}
		if old := k.searches[r.ID]; old != nil && old.seam == s.seam {
			s = old
		}
		if searches[r.ID] = s; !s.due.IsZero() && !now.Before(s.due) && (due == nil || s.seam > due.seam) {
			due = s
		}
	}
	k.searches = searches
	k.mu.Lock()
	copied := slices.Collect(maps.Keys(k.copies))
	k.mu.Unlock()
	for _, group := range copied {
		if !hosted[group] {
			k.removeCopy(group)
		}
	}
	return due
}

// attempt makes one request for s, and schedules the next.
func (k *Keeper) attempt(ctx context.Context, s *search, fetch Fetch) {
	ctx, cancel := context.WithTimeout(ctx, fetchTimeout)
	defer cancel()
	before, unread := s.seam, error(nil)
	if s.seam == 0 {
		before = time.Now().Unix()
	} else {
		unread = k.adoptLocal(s)
	}
	rank, _ := k.best(s.group, before)
	res, err := fetch(ctx, &forestallpb.FetchHistoryRequest{Group: string(s.group), Before: before, Rank: rank})
	received := len(res.GetHistory()) > 0
	if received {
		err = k.accept(s, res.GetHistory(), before, rank)
	}
	// A node that did not respond may have a better history. A new copy can wait for its refresh.
	if err == nil && res.GetProblem() != "" && (s.seam != 0 || !received) {
		err = errors.New(res.GetProblem())
	}
	if s.err = cmp.Or(err, unread); s.err != nil {
		k.cfg.Log.Debug("cannot get the group's metric history from every node", "group", s.group, "resource", s.resource, "err", s.err)
		s.due, s.failures = time.Now().Add(retry.Delay(s.failures)), s.failures+1
		return
	}
	if s.due, s.failures = (time.Time{}), 0; s.seam == 0 {
		c := k.copyOf(s.group)
		length := time.Duration(min(c.Until-c.Since, history.Day)) * time.Second
		every := min(max(firstRefresh, length), lastRefresh)
		s.due = time.Now().Add(backoff.Policy{Min: every, Max: every}.Delay(0))
	}
}

// adoptLocal continues the best history on this node, which needs neither servers nor other nodes.
func (k *Keeper) adoptLocal(s *search) error {
	rank, id := k.best(s.group, s.seam)
	if rank <= k.cfg.Pipeline.GroupHistories(s.group)[s.resource].Rank(s.seam) {
		return nil
	}
	var c *evidence.HistoryCopy
	if id == "" {
		_, c = k.readCopy(s.group)
	} else if data, err := k.cfg.Pipeline.SaveHistory(id); err == nil {
		c, _ = evidence.DecodeHistoryCopy(s.group, data) // fails if the history was removed meanwhile
	}
	if c == nil {
		return errors.New("this node's copy is unreadable; see the agent's log")
	}
	k.adopt(s, c)
	return nil
}

func (k *Keeper) adopt(s *search, c *evidence.HistoryCopy) {
	k.cfg.Pipeline.AdoptHistory(s.resource, c)
	k.cfg.Log.Info("continuing the group's metric history", "group", s.group, "resource", s.resource, "peer", c.Source.Node)
}

// accept validates a history from another node, and adopts or stores it if it exceeds rank.
func (k *Keeper) accept(s *search, packed []byte, before, rank int64) error {
	c, err := decode(s.group, packed)
	switch {
	case err != nil:
		return fmt.Errorf("received an invalid history: %w", err)
	case c.Rank(before) <= rank:
		return nil
	case s.seam == 0:
		return k.writeCopy(s.group, packed, c)
	}
	k.adopt(s, c)
	return nil
}
