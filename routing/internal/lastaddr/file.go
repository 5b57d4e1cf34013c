package lastaddr

import (
	"encoding/json"
	"net/netip"
	"os"

	"github.com/forestall/forestall/internal/file/durable"
)

// Load reads the addresses that Save has stored. It must be called before the Dialer is used.
func (d *Dialer) Load(file string) error {
	var stored map[string][]netip.Addr
	data, err := os.ReadFile(file)
	if err == nil {
		data, err = durable.Unseal(data)
	}
	if err == nil {
		err = json.Unmarshal(data, &stored)
	}
	if err != nil {
		return err
	}
	d.names = map[string]*name{}
	for host, addresses := range stored {
		d.names[host] = &name{addresses: addresses}
	}
	return nil
}

// Save stores the known addresses. It must not be called concurrently.
func (d *Dialer) Save(file string) error {
	known := map[string][]netip.Addr{}
	d.mu.Lock()
	for host, n := range d.names {
		known[host] = n.addresses
	}
	d.mu.Unlock()
	data, err := json.Marshal(known)
	if err != nil {
		return err
	}
	return durable.WriteFile(file, durable.Seal(data), 0o600)
}
