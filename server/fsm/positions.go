package fsm

import "github.com/forestall/forestall/api/forestall"

// SetPositions stores the positions with which a standby is compared before its promotion
// (docs/adr/0350). A leader that is elected after the primary was lost cannot measure them.
type SetPositions struct {
	Resource  forestall.ResourceID       `json:"resource"`
	Epoch     uint64                     `json:"epoch"`
	Positions forestall.StandbyPositions `json:"positions"`
}

func (SetPositions) command() {}

// setPositions keeps the resource's index, so that it does not invalidate a client's etag.
func (t *tx) setPositions(c SetPositions) error {
	r, ok := t.Resource(c.Resource)
	if !ok {
		return unknown("resource", c.Resource)
	}
	g, _ := t.Group(r.Group)
	if err := checkEpoch(g, c.Epoch); err != nil {
		return err
	}
	r.Positions = c.Positions
	t.putResource(r)
	return nil
}
