package evidence

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/series/history"
	"github.com/forestall/forestall/scoring/outlook"
)

// savedHistories is the stored form of the histories of one resource, or of the host.
type savedHistories struct {
	Resource forestall.ResourceID `json:"resource"`
	Group    forestall.GroupID    `json:"group"`
	At       time.Time            `json:"at"`
	Series   map[string][]byte    `json:"series"`
	// Files of earlier releases lack the remaining fields.
	Node     forestall.NodeID       `json:"node,omitempty"`
	Lineage  *history.Lineage       `json:"lineage,omitempty"`
	Source   Instance               `json:"source,omitzero"`
	Workload string                 `json:"workload,omitempty"`
	Records  map[string]savedRecord `json:"records,omitempty"` // by series
}

// savedRecord holds the outcomes of one series' forecasts, and those that are still open.
type savedRecord struct {
	Kind outlook.Kind `json:"kind"`
	outlook.Record
}

// Histories returns the time of the latest sample of each resource that has a history. The host's
// ID is empty.
func (p *Pipeline) Histories() map[forestall.ResourceID]time.Time {
	p.mu.Lock()
	defer p.mu.Unlock()
	all := map[forestall.ResourceID]time.Time{}
	for id, h := range p.histories {
		all[id] = h.at
	}
	return all
}

// SaveHistory encodes the history of a resource for LoadHistory. It returns nil if there is none.
func (p *Pipeline) SaveHistory(id forestall.ResourceID) ([]byte, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	h := p.histories[id]
	if h == nil {
		return nil, nil
	}
	saved := savedHistories{Resource: id, Group: h.group, At: h.at, Series: map[string][]byte{}, Node: p.cfg.Node, Lineage: &h.lineage, Source: h.source}
	saved.Workload, saved.Records = h.workload, map[string]savedRecord{}
	for name, l := range h.series {
		if l.Record != nil {
			saved.Records[name] = savedRecord{l.Kind, *l.Record}
		}
		var err error
		if saved.Series[name], err = l.History.MarshalBinary(); err != nil {
			return nil, fmt.Errorf("%s: %w", name, err)
		}
	}
	return json.Marshal(saved)
}

// decodeHistories decodes the output of SaveHistory, and returns whose histories they are.
func decodeHistories(data []byte) (*histories, Instance, error) {
	var saved savedHistories
	if err := json.Unmarshal(data, &saved); err != nil {
		return nil, Instance{}, err
	}
	if len(saved.Series) > maxHistories {
		return nil, Instance{}, fmt.Errorf("the history has %d series, and the limit is %d", len(saved.Series), maxHistories)
	}
	h := &histories{group: saved.Group, workload: saved.Workload, at: saved.At, source: saved.Source, series: map[string]*longTerm{}}
	local := false // a node that only probes a resource has no other series
	for name, encoded := range saved.Series {
		if err := h.get(name).History.UnmarshalBinary(encoded); err != nil {
			return nil, Instance{}, fmt.Errorf("%.100q: %w", name, err)
		}
		if r, ok := saved.Records[name]; ok && r.Valid() {
			h.series[name].Kind, h.series[name].Record = r.Kind, &r.Record
		}
		local = local || !strings.HasPrefix(name, "probe.")
	}
	switch {
	case saved.Lineage != nil:
		h.lineage = *saved.Lineage
	case local && h.group != "": // the role was not recorded, so assume that the resource was active
		h.lineage = history.Lineage{Since: h.start(), Until: h.at.Unix()}
	}
	if !h.lineage.Valid() {
		return nil, Instance{}, errors.New("the history's lineage is out of range")
	}
	return h, Instance{saved.Resource, saved.Node}, nil
}

// LoadHistory adds a saved history before the samples observed so far. After an error, nothing is added.
func (p *Pipeline) LoadHistory(data []byte) error {
	saved, of, err := decodeHistories(data)
	if err != nil {
		return err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	h := p.histories[of.Resource]
	if h == nil {
		p.histories[of.Resource] = saved
		return nil
	}
	h.lineage, h.source = saved.lineage, saved.source
	for _, name := range slices.Sorted(maps.Keys(saved.series)) {
		h.backfill(name, saved.series[name].History)
	}
	h.inheritResults(saved)
	return nil
}

// TakeHistories moves all histories from another Pipeline to p, as a restart of the agent does through its files.
func (p *Pipeline) TakeHistories(from *Pipeline) {
	from.mu.Lock()
	all := from.histories
	from.histories = map[forestall.ResourceID]*histories{}
	from.mu.Unlock()
	p.mu.Lock()
	defer p.mu.Unlock()
	for id, h := range all {
		h.checked = time.Time{}
		p.histories[id] = h
	}
}
