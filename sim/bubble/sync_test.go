package bubble

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/forestall/forestall"
)

// replicated is a database that is left to itself, with n standbys of which k must
// have a write before it is acknowledged.
func replicated(k, n int) forestall.GroupSpec {
	s := database("db")
	s.Kind, s.Process = forestall.Database, nil
	s.Driver, s.Postgres = "postgres", &forestall.PostgresSpec{PasswordFile: "/none", Sync: k}
	s.Standbys = []forestall.StandbyRule{{Environment: "west", Count: n, When: forestall.StandbyWhen{Always: true}}}
	s.Policy.Autonomy = forestall.Auto
	return s
}

func TestAWriterThatIsLostIsReplacedByWhoHasEachAcknowledgedWrite(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, data := written(t)
		first := placed(c, replicated(1, 2))
		held := func(writer forestall.ResourceID) {
			t.Helper()
			c.Until(time.Minute, "each write is known to be on one of two standbys", func() bool {
				s := c.Group("db").Sync
				return s.Writer == writer && s.Settled && s.Held.K == 1 && len(s.Held.Members) == 2
			})
		}
		held(quiet(c, data, 2))
		known(c)
		before := data.Written()
		r, _ := c.State().Resource(first)
		c.Net.Isolate(string(r.Node))
		c.Until(2*time.Minute, "another writer", func() bool {
			w := data.Writers()
			return len(w) == 1 && w[0] != first
		})
		held(quiet(c, data, 2))
		goesOn(c, data, before)
	})
}

func TestNobodyIsReplacedByItselfWhereWritesMayBeLost(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, data := written(t)
		first := placed(c, replicated(0, 1))
		quiet(c, data, 1)
		known(c)
		r, _ := c.State().Resource(first)
		c.Net.Isolate(string(r.Node))
		time.Sleep(10 * longLease)
		if w := data.Writers(); len(w) > 0 {
			t.Errorf("%v write", w)
		}
		d := c.State().DecisionsOf("db")[0]
		if g := d.Vetoed(); g == nil || g.Name != "acknowledged-writes" {
			t.Errorf("not held back by what may be lost: %s", d.Reason)
		}
		// Its file accepts that.
		s := replicated(0, 1)
		s.Policy.AutonomyFor = map[forestall.OperationKind]forestall.Autonomy{forestall.Failover: forestall.Auto}
		c.Apply(s)
		c.Until(2*time.Minute, "another writer", func() bool { return len(data.Writers()) == 1 })
	})
}
