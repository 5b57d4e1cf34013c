package bubble

import (
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/forestall/forestall/api/client"
	"github.com/forestall/forestall/api/forestall"
	pb "github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/net/tlsx"
)

// joiner calls the API with a host token and without a certificate.
type joiner struct {
	c       *Cluster
	api     *client.Client
	token   tlsx.HostToken
	secrets map[string]tlsx.JoinToken // by host
}

func newJoiner(c *Cluster, hosts int32, environment string) *joiner {
	r := Call(c, c.API.HostAdmission.CreateHostToken, &pb.CreateHostTokenRequest{Hosts: hosts, Environment: environment, Ttl: durationpb.New(time.Minute)})
	token, err := tlsx.ParseHostToken(r.GetSecret())
	c.must(err)
	api, err := client.Dial(client.Config{Addresses: token.Servers, TLS: tlsx.PinnedConfig(token.CAHash, "h2"), Options: c.dialing("joiner")})
	c.must(err)
	return &joiner{c, api, token, map[string]tlsx.JoinToken{}}
}

func (j *joiner) secret(host string) tlsx.JoinToken {
	if _, ok := j.secrets[host]; !ok {
		j.secrets[host] = tlsx.JoinToken{ID: "own", Secret: tlsx.NewSecret(), CAHash: j.token.CAHash}
	}
	return j.secrets[host]
}

func (j *joiner) admit(r *pb.AdmitHostRequest) (*pb.AdmitHostResponse, error) {
	r.Token, r.SecretHash = j.token.JoinToken.String(), j.secret(r.GetName()).Hash()
	return Try(j.c, j.api.HostAdmission.AdmitHost, r)
}

func (j *joiner) withdraw(host string, secret tlsx.JoinToken) error {
	_, err := Try(j.c, j.api.HostAdmission.WithdrawHost, &pb.WithdrawHostRequest{Name: host, Token: secret.String()})
	return err
}

func (j *joiner) enroll(host string, token tlsx.JoinToken) error {
	_, csr, err := tlsx.NewRequest(tlsx.Identity{Role: tlsx.RoleAgent, Name: host})
	j.c.must(err)
	_, err = Try(j.c, j.api.Enrollment.Enroll, &pb.EnrollRequest{Token: token.String(), Csr: csr, Name: host, InstanceId: host, Slots: 1, Address: host})
	return err
}

func TestHostTokenAdmitsItsHostsAndUndoesAttempts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := Up(t, Config{})
		want := func(what string, err, target error) {
			t.Helper()
			if !errors.Is(err, target) {
				t.Errorf("%s: got %v, want %v", what, err, target)
			}
		}
		j := newJoiner(c, 2, "")
		defer j.api.Close()
		want("enrolling with the host token", j.enroll("a", j.token.JoinToken), forestall.ErrPermissionDenied)
		for _, taken := range []string{"west-1", "s1"} {
			_, err := j.admit(&pb.AdmitHostRequest{Name: taken})
			want("the name "+taken, err, forestall.ErrExists)
		}
		_, err := j.admit(&pb.AdmitHostRequest{Name: "a", Environment: "west", FailureDomain: []string{"elsewhere"}})
		want("another failure domain", err, forestall.ErrInvalid)

		// The token was created while the cluster had three servers.
		follower := slices.IndexFunc(c.Servers, func(s *Server) bool { return s != c.Leader() })
		Call(c, c.API.RemoveServer, &pb.RemoveServerRequest{Id: string(c.Servers[follower].ID), Reason: "test"})
		c.must(c.Servers[follower].Stop())
		a, err := j.admit(&pb.AdmitHostRequest{Name: "a"})
		c.must(err)
		if a.GetServerTokenId()+a.GetLoginTokenId() != "" || !slices.Equal(a.GetFailureDomain(), []string{"a"}) {
			t.Errorf("admission: %v", a)
		}
		if again, _ := j.admit(&pb.AdmitHostRequest{Name: "a"}); again.GetAgentTokenId() != a.GetAgentTokenId() {
			t.Errorf("repeated admission: %v", again)
		}
		agent := j.secret("a")
		agent.ID = a.GetAgentTokenId()
		c.must(j.enroll("a", agent))
		_, err = j.admit(&pb.AdmitHostRequest{Name: "b", Environment: "west"})
		c.must(err)
		_, err = j.admit(&pb.AdmitHostRequest{Name: "c"})
		want("a third host", err, forestall.ErrPermissionDenied)

		want("withdrawing with the host token", j.withdraw("a", j.token.JoinToken), forestall.ErrUnknown)
		want("withdrawing another host", j.withdraw("a", j.secret("b")), forestall.ErrUnknown)
		c.must(errors.Join(j.withdraw("a", j.secret("a")), j.withdraw("b", j.secret("b"))))
		_, node := c.State().Node("a")
		_, own := c.State().Environment("a")
		_, token := c.State().Token(agent.ID)
		if _, shared := c.State().Environment("west"); node || own || token || !shared {
			t.Errorf("after the withdrawal: node %v, its environment %v, its token %v, environment west %v", node, own, token, shared)
		}
		_, err = j.admit(&pb.AdmitHostRequest{Name: "c"})
		want("a host after the withdrawals", err, nil)

		// Two tokens compete for the one place of a server.
		first, second := newJoiner(c, 1, ""), newJoiner(c, 1, "east")
		defer first.api.Close()
		defer second.api.Close()
		_, err = second.admit(&pb.AdmitHostRequest{Name: "e", Environment: "west"})
		want("another environment than the token's", err, forestall.ErrInvalid)
		d, _ := first.admit(&pb.AdmitHostRequest{Name: "d"})
		e, _ := second.admit(&pb.AdmitHostRequest{Name: "e"})
		if d.GetServerTokenId() == "" || d.GetLoginTokenId() != "root-d" || e.GetServerTokenId() != "" || e.GetEnvironment() != "east" {
			t.Errorf("admissions: %v and %v", d, e)
		}

		time.Sleep(time.Minute)
		_, err = j.admit(&pb.AdmitHostRequest{Name: "late"})
		want("an expired token", err, forestall.ErrPermissionDenied)
	})
}
