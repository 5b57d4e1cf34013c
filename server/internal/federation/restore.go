package federation

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/federation/sites"
)

// reportWithin is how long the leader of a restored cluster waits for nodes that joined after the
// snapshot, before the federation log forgets them and their resources.
const reportWithin = 10 * time.Minute

// confirmGroups checks the unconfirmed names of a restored state against the federation log.
func (p *Participant) confirmGroups(ctx context.Context) error {
	ids := p.record().Unconfirmed
	if len(ids) == 0 || !p.State().Federation().Log {
		return nil
	}
	if err := p.catchUp(ctx); err != nil {
		return err
	}
	for node, receipt := range p.relay.Receipts() { // a log that was rolled back may lack the names too
		if err := p.checkReceipt(ctx, node, receipt); err != nil {
			return err
		}
	}
	return p.changeLocal(ctx, fsm.ActorLeader, "", func(r *fsm.Federation) error {
		*r = sites.Confirm(p.local.Raft.State(), p.State(), ids)
		return nil
	})
}

// catchUp returns nil if this server's copy of the federation log has every entry that was
// committed before the call. A new copy must replay the log first, so catchUp commits an entry
// without effect and checks that it has arrived.
func (p *Participant) catchUp(ctx context.Context) error {
	res, err := p.propose(ctx, fsm.Request{Actor: fsm.ActorLeader, Commands: []fsm.Command{fsm.PutFederation{Federation: p.State().Federation()}}})
	if err == nil && (res.Index == 0 || p.State().Index() < res.Index) {
		return fmt.Errorf("%w: this server's copy of the federation log is behind", forestall.ErrUnavailable)
	}
	return err
}

// rejoinAdvice describes how a restored datacenter gets its cross-site groups back.
func (p *Participant) rejoinAdvice() string {
	record := p.record()
	problem := fmt.Sprintf("%s was restored and has not reached the federation log, which manages %s", p.name(), strings.Join(sites.Retype[string](record.Unconfirmed), ", "))
	remedy := "check the other datacenters, and without a witness run there: forestall federation recover --lost " + p.name()
	if p.displaced() {
		problem = p.name() + " was restored at addresses that the federation does not list, and stays out of it"
	}
	if record.ID == "" || p.displaced() {
		remedy = "to rejoin, run in another datacenter: forestall federation token " + p.name() + ", and then here: forestall federation join"
	}
	return problem + "; " + remedy + "; if every datacenter has lost its servers, run in one of them: forestall federation recover --lost all"
}
