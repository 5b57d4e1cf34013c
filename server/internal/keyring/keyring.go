// Package keyring holds a cluster's CA and gossip keys and the steps that replace them
// (docs/adr/0310).
package keyring

import (
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/file/durable"
	"github.com/forestall/forestall/internal/net/gossip"
	"github.com/forestall/forestall/internal/net/tlsx"
)

// The steps of a key rotation. Servers and agents that are one step apart can still
// communicate.
const (
	Distribute = "distribute" // the new keys are accepted
	Switch     = "switch"     // the new keys are used
	Retire     = "retire"     // the old keys are no longer accepted
)

const (
	file       = "keyring.json"
	maxRetired = 32
	// reloadTime is how long the databases of an agent from before 0.6.0 get to load their new certificates. Later agents
	// report a generation only once theirs have.
	reloadTime = 10 * time.Minute
)

// Authority is a CA that can be stored as JSON.
type Authority struct{ *tlsx.CA }

// MarshalJSON implements json.Marshaler.
func (a Authority) MarshalJSON() ([]byte, error) {
	key, err := a.KeyPEM()
	if err != nil {
		return nil, err
	}
	return json.Marshal([2]string{string(a.CertificatePEM()), string(key)})
}

// UnmarshalJSON implements json.Unmarshaler.
func (a *Authority) UnmarshalJSON(data []byte) (err error) {
	var pair [2]string
	if err = json.Unmarshal(data, &pair); err == nil {
		a.CA, err = tlsx.ParseCA([]byte(pair[0]), []byte(pair[1]))
	}
	return err
}

// Ring is one version of the keys. Its methods return modified copies.
type Ring struct {
	Revision   uint64      `json:"revision"`   // counts all changes
	Generation uint64      `json:"generation"` // counts the changes that members must install
	CAs        []Authority `json:"cas"`        // the first one signs
	Retired    []Authority `json:"retired"`    // newest first
	Gossip     [][]byte    `json:"gossip"`     // the first one encrypts

	Step    string    `json:"step"` // empty unless a rotation is running
	Started time.Time `json:"started"`
	// Wait is the earliest end of the step Distribute, and later of Lingering.
	Wait time.Time `json:"wait"`
	// Holders lists the names and keys of the servers and of the admin who started the
	// rotation. Other keys are registered with their nodes and tokens.
	Holders []string `json:"holders"`
	// Outdated lists the nodes whose workloads may have certificates from a retired CA.
	Outdated []forestall.NodeID `json:"outdated"`
	// Lingering is the number of retired CAs that are still trusted for workloads.
	Lingering int `json:"lingering"`
}

// Initial returns the ring of a cluster that has never rotated its keys.
func Initial(ca *tlsx.CA, gossipKey []byte) Ring {
	return Ring{Generation: 1, CAs: []Authority{{ca}}, Gossip: [][]byte{gossipKey}}
}

// Signer returns the CA that issues certificates.
func (r Ring) Signer() *tlsx.CA { return r.CAs[0].CA }

// Bundle returns the trusted CA certificates, starting with the signer's.
func (r Ring) Bundle() []byte { return bundle(r.CAs) }

// WorkloadBundle returns the CA certificates that verify workloads.
func (r Ring) WorkloadBundle() []byte { return bundle(slices.Concat(r.CAs, r.Retired[:r.Lingering])) }

func bundle(cas []Authority) (out []byte) {
	for _, ca := range cas {
		out = append(out, ca.CertificatePEM()...)
	}
	return out
}

// History returns the CAs in the form that a TLS listener needs.
func (r Ring) History() (h tlsx.History) {
	for _, ca := range r.CAs {
		h.Trusted = append(h.Trusted, ca.CA)
	}
	for _, ca := range r.Retired {
		h.Retired = append(h.Retired, ca.CA)
	}
	return h
}

// Begin starts a rotation on behalf of holder.
func (r Ring) Begin(ca, gossipKey bool, holder string, now time.Time, grace time.Duration) (Ring, error) {
	if ca {
		next, err := tlsx.NewCA(r.Signer().Cluster())
		if err != nil {
			return r, err
		}
		r.CAs = []Authority{r.CAs[0], {next}}
	}
	if gossipKey {
		next := make([]byte, gossip.KeySize)
		if _, err := rand.Read(next); err != nil {
			return r, err
		}
		r.Gossip = [][]byte{r.Gossip[0], next}
	}
	r.Step, r.Started, r.Wait, r.Holders = Distribute, now, now.Add(grace), union(r.Holders, []string{holder})
	r.Revision++
	r.Generation++
	return r, nil
}

// Advance ends the current step. All servers, whose holders are given, and all nodes
// except the offline ones must have installed r.
func (r Ring) Advance(servers []string, offline []forestall.NodeID, now time.Time) Ring {
	r.Revision++
	r.Holders = union(r.Holders, servers)
	switch r.Step {
	case Distribute:
		r.Step, r.CAs, r.Gossip = Switch, slices.Concat(r.CAs[1:], r.CAs[:1]), slices.Concat(r.Gossip[1:], r.Gossip[:1])
		r.Generation++
	case Switch:
		if len(r.CAs) > 1 {
			r.Retired = slices.Concat(r.CAs[1:], r.Retired[:min(len(r.Retired), maxRetired-1)])
			r.Outdated, r.Lingering = offline, min(r.Lingering+1, maxRetired)
		}
		r.Step, r.CAs, r.Gossip, r.Wait = Retire, r.CAs[:1], r.Gossip[:1], now.Add(reloadTime)
		r.Generation++
	default:
		r.Step = ""
	}
	return r
}

// CatchUp updates Outdated after a rotation, given the nodes that lack r. Once no node
// is outdated, it ends the trust in the retired CAs for workloads.
func (r Ring) CatchUp(behind []forestall.NodeID, now time.Time) Ring {
	left := slices.DeleteFunc(slices.Clone(r.Outdated), func(n forestall.NodeID) bool { return !slices.Contains(behind, n) })
	switch {
	case len(left) < len(r.Outdated):
		r.Outdated, r.Wait = left, now.Add(reloadTime)
		r.Revision++
	case len(left) == 0 && r.Lingering > 0 && now.After(r.Wait):
		r.Lingering = 0
		r.Revision++
		r.Generation++
	}
	return r
}

func union(a, b []string) []string {
	return slices.Compact(slices.Sorted(slices.Values(slices.Concat(a, b))))
}

// Parse decodes a ring from JSON.
func Parse(data []byte) (r Ring, err error) {
	if err = json.Unmarshal(data, &r); err == nil && (len(r.CAs) == 0 || len(r.Gossip) == 0 || r.Lingering > len(r.Retired)) {
		err = errors.New("the keyring is incomplete")
	}
	return r, err
}

// Load reads the ring in dir. Its Revision is 0 if there is none.
func Load(dir string) (r Ring, err error) {
	path := filepath.Join(dir, file)
	data, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return r, nil
	}
	if err == nil {
		data, err = durable.Unseal(data)
	}
	if err == nil {
		r, err = Parse(data)
	}
	if err != nil {
		return r, fmt.Errorf("read %s: %w; copy the file from another server", path, err)
	}
	return r, nil
}

// Save writes the ring into dir.
func (r Ring) Save(dir string) error {
	data, err := json.Marshal(r)
	if err != nil {
		return err
	}
	return durable.WriteFile(filepath.Join(dir, file), durable.Seal(data), 0o600)
}
