package outlook

import (
	_ "embed"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"sync"

	"github.com/forestall/forestall/scoring/outlook/internal/network"
)

// Kind is a kind of series that has a model of its own.
type Kind string

// The kinds of series.
const (
	Disk   Kind = "disk"
	Memory Kind = "memory"
	Count  Kind = "count"
	Other  Kind = "other"
)

// Kinds lists all kinds.
var Kinds = [...]Kind{Disk, Memory, Count, Other}

// KindOf derives the kind of a series from its name and its unit, which may be empty.
func KindOf(series, unit string) Kind {
	name := strings.ToLower(series)
	has := func(words ...string) bool {
		for _, w := range words {
			if strings.Contains(name, w) {
				return true
			}
		}
		return false
	}
	switch {
	case unit == "seconds":
		return Other
	case has("disk", "inode", "filesystem", "volume", "storage", "wal"):
		return Disk
	case has("mem", "heap", "swap", "rss"):
		return Memory
	case unit == "count" || has("files", "filefd", "fds", "conn", "threads", "sessions"):
		return Count
	}
	return Other
}

// Model holds a network for each kind of series. They differ in their last layer.
type Model struct {
	// Trained describes the training data.
	Trained  string
	networks map[Kind]*network.Network
}

// storedModel is the JSON form of a Model.
type storedModel struct {
	Trained string                 `json:"trained"`
	Shared  []network.Layer        `json:"shared"`
	Kinds   map[Kind]network.Layer `json:"kinds"`
}

// Written by `make forecaster-train`.
//
//go:embed model.json
var shippedModel []byte

var shipped = sync.OnceValue(func() *Model {
	m := new(Model)
	if err := json.Unmarshal(shippedModel, m); err != nil {
		panic(fmt.Sprintf("outlook: the embedded model is invalid: %v", err))
	}
	return m
})

// Shipped returns the model of this release.
func Shipped() *Model { return shipped() }

func (m *Model) network(k Kind) *network.Network {
	if n := m.networks[k]; n != nil {
		return n
	}
	return m.networks[Other]
}

// MarshalJSON encodes the model.
func (m *Model) MarshalJSON() ([]byte, error) {
	stored := storedModel{Trained: m.Trained, Kinds: map[Kind]network.Layer{}}
	for kind, n := range m.networks {
		stored.Shared, stored.Kinds[kind] = n[:len(n)-1], n[len(n)-1]
	}
	return json.Marshal(stored)
}

// UnmarshalJSON decodes a model. It fails if the model was trained for other features.
func (m *Model) UnmarshalJSON(data []byte) error {
	var stored storedModel
	if err := json.Unmarshal(data, &stored); err != nil {
		return err
	}
	networks := map[Kind]*network.Network{}
	for _, kind := range Kinds {
		n := new(network.Network)
		copy(n[:], stored.Shared)
		if n[len(n)-1] = stored.Kinds[kind]; len(stored.Shared) != len(n)-1 || !n.Valid() {
			return errors.New("the forecaster's weights do not fit its features; train it again")
		}
		networks[kind] = n
	}
	m.Trained, m.networks = stored.Trained, networks
	return nil
}
