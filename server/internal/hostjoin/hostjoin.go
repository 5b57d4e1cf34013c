// Package hostjoin admits hosts that join with a host token (docs/adr/0373). One token serves
// several hosts. Each exchanges it for the single-use tokens of its agent and, while the cluster
// lacks servers, of a server and a login.
package hostjoin

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/forestall/forestall/api/convert"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/api/rpc"
	"github.com/forestall/forestall/internal/net/tlsx"
	"github.com/forestall/forestall/server/consensus"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/raftlog"
)

const (
	// wantedServers is the smallest number of servers that survives the loss of one.
	wantedServers = 3
	// joinWithin is how long a host's own tokens are valid, and how long it reserves a server's place.
	joinWithin = 10 * time.Minute

	limitsPrefix    = "host-token/"
	admissionPrefix = "host/"
)

// limits is the stored record of a host token. Servers is fixed when the token is created, so that
// a token for further agents never yields the CA's key after a server was removed.
type limits struct {
	Hosts   int `json:"hosts"`
	Servers int `json:"servers"`
}

// admission is the stored record of the latest host of one name.
type admission struct {
	Name           string                  `json:"name"`
	Token          string                  `json:"token"` // ID of the host token
	Hash           []byte                  `json:"hash"`  // of the secret that the host has chosen
	At             time.Time               `json:"at"`
	Environment    forestall.EnvironmentID `json:"environment"`
	NewEnvironment bool                    `json:"new_environment,omitempty"`
	// The IDs of its single-use tokens. Only a server has the last two.
	Agent  string `json:"agent"`
	Server string `json:"server,omitempty"`
	Login  string `json:"login,omitempty"`
}

// pending reports whether the host may still use its token id.
func (a admission) pending(s fsm.State, id string) bool {
	t, ok := s.Token(id)
	return ok && t.UsedBy == "" && time.Now().Before(t.ExpiresAt)
}

func admissions(s fsm.State) (all []admission) {
	for _, r := range s.SecurityRecords(admissionPrefix) {
		var a admission
		if json.Unmarshal(r.Value, &a) == nil {
			all = append(all, a)
		}
	}
	return all
}

// put returns the command that stores value in the record key.
func put(s fsm.State, key string, value any, expires time.Time) (fsm.PutSecurity, error) {
	r := s.SecurityRecord(key)
	data, err := json.Marshal(value)
	r.Value, r.Expires = data, expires
	return fsm.PutSecurity{Record: r}, err
}

// Service implements rpc.AdmissionBackend on the leader.
type Service struct {
	Raft *raftlog.Log
	// CA returns the cluster's CA certificates.
	CA func() []byte
	// Servers returns the servers' API addresses.
	Servers func() []string
	// RemoveServer removes a server and ends its access.
	RemoveServer func(context.Context, rpc.Write, forestall.ServerID) error

	mu sync.Mutex // makes each admission see the ones before it
}

// CreateHostToken implements rpc.AdmissionBackend.
func (h *Service) CreateHostToken(ctx context.Context, w rpc.Write, r *forestallpb.CreateHostTokenRequest) (*forestallpb.CreateHostTokenResponse, error) {
	secret, err := tlsx.NewToken(raftlog.RandomID(6), h.CA())
	if err != nil {
		return nil, err
	}
	now := time.Now().UTC()
	token := forestall.JoinToken{
		ID: secret.ID, Hash: secret.Hash(), Role: fsm.RoleHost, Environment: forestall.EnvironmentID(r.GetEnvironment()),
		CreatedBy: w.Caller.Name, CreatedAt: now, ExpiresAt: now.Add(r.GetTtl().AsDuration()),
	}
	l := limits{Hosts: int(r.GetHosts())}
	l.Servers = min(l.Hosts, max(0, wantedServers-len(h.Raft.Servers())))
	record, err := put(h.Raft.State(), limitsPrefix+token.ID, l, token.ExpiresAt)
	if err != nil {
		return nil, err
	}
	s, err := h.Raft.Change(ctx, w, fsm.PutToken{Token: token}, record)
	if err != nil {
		return nil, err
	}
	if _, created := s.Token(token.ID); !created { // by an earlier call with the same request_id
		return nil, fmt.Errorf("token for request %q: %w: the secret is shown only once and is not stored; retry with a new request_id", w.RequestID, forestall.ErrExists)
	}
	token.Hash = nil
	m, err := convert.Message(token, &forestallpb.JoinToken{})
	return &forestallpb.CreateHostTokenResponse{
		Token: m, Secret: tlsx.HostToken{JoinToken: secret, Servers: h.Servers()}.String(), Hosts: int32(l.Hosts), Servers: int32(l.Servers),
	}, err
}

const newToken = "create another on a server: forestall token create --role host"

// AdmitHost implements rpc.AdmissionBackend.
func (h *Service) AdmitHost(ctx context.Context, r *forestallpb.AdmitHostRequest) (*forestallpb.AdmitHostResponse, error) {
	secret, err := tlsx.ParseToken(r.GetToken())
	if err != nil {
		return nil, &forestall.FieldError{Field: "token", Remedy: err.Error()}
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	s, err := h.Raft.Read(ctx, consensus.Default)
	if err != nil {
		return nil, err
	}
	token, _ := s.Token(secret.ID)
	var l limits
	switch {
	case !secret.Matches(token.Hash) || token.Role != fsm.RoleHost:
		return nil, fmt.Errorf("%w: the token is mistyped, revoked or not a host token; %s", forestall.ErrPermissionDenied, newToken)
	case !time.Now().Before(token.ExpiresAt) || json.Unmarshal(s.SecurityRecord(limitsPrefix+token.ID).Value, &l) != nil:
		return nil, fmt.Errorf("%w: the token expired at %s; %s", forestall.ErrPermissionDenied, token.ExpiresAt.Format(time.RFC3339), newToken)
	}
	all := admissions(s)
	if i := slices.IndexFunc(all, func(a admission) bool { return a.Name == r.GetName() && slices.Equal(a.Hash, r.GetSecretHash()) }); i >= 0 {
		return h.response(s, all[i]), nil
	}
	a, commands, err := plan(s, h.Raft.Servers(), all, token, l, r)
	if err != nil {
		return nil, err
	}
	if s, err = h.Raft.Change(ctx, as(ctx, a.Name), commands...); err != nil {
		return nil, err
	}
	return h.response(s, a), nil
}

func (h *Service) response(s fsm.State, a admission) *forestallpb.AdmitHostResponse {
	e, _ := s.Environment(a.Environment)
	return &forestallpb.AdmitHostResponse{
		Cluster: s.ClusterID(), Environment: string(e.ID), FailureDomain: e.FailureDomain, Servers: h.Servers(),
		AgentTokenId: a.Agent, ServerTokenId: a.Server, LoginTokenId: a.Login,
	}
}

// as returns the origin of a host's own changes.
func as(ctx context.Context, host string) rpc.Write {
	return rpc.Write{Caller: rpc.Caller{Name: actor(host), From: rpc.CallerOf(ctx).From}}
}

func actor(host string) string { return "host " + host }

// plan decides on a new host, and returns the commands that admit it.
func plan(s fsm.State, members []consensus.Server, earlier []admission, token forestall.JoinToken, l limits, r *forestallpb.AdmitHostRequest) (a admission, commands []fsm.Command, err error) {
	a = admission{Name: r.GetName(), Token: token.ID, Hash: r.GetSecretHash(), At: time.Now().UTC(), Agent: raftlog.RandomID(6)}
	servers := map[string]bool{}
	for _, m := range members {
		servers[string(m.ID)] = true
	}
	_, taken := s.Node(forestall.NodeID(a.Name))
	taken = taken || servers[a.Name] && !r.GetAgentOnly()
	left := l
	for _, other := range earlier {
		if other.Name == a.Name { // it has left, or is replaced below
			taken = taken || other.pending(s, other.Agent)
			continue
		}
		if _, valid := s.Token(other.Server); valid && time.Since(other.At) < joinWithin {
			servers[other.Name] = true
		}
		if other.Token == token.ID {
			if left.Hosts--; other.Server != "" {
				left.Servers--
			}
		}
	}
	switch {
	case taken:
		return a, nil, fmt.Errorf("%w: the cluster already has a host %s; choose another name with --name, or if this host replaces it, "+
			"run forestall leave %[2]s --lost on a server and then create a new token", forestall.ErrExists, a.Name)
	case left.Hosts <= 0:
		return a, nil, fmt.Errorf("%w: the token has been used by all its hosts (%d); %s", forestall.ErrPermissionDenied, l.Hosts, newToken)
	}

	e, err := environmentFor(s, token, r)
	if err != nil {
		return a, nil, err
	}
	if a.Environment, a.NewEnvironment = e.ID, e.Index == 0; a.NewEnvironment {
		commands = append(commands, fsm.PutEnvironment{Environment: e})
	}
	grant := func(id, role string, environment forestall.EnvironmentID) {
		commands = append(commands, fsm.PutToken{Token: forestall.JoinToken{
			ID: id, Hash: a.Hash, Role: role, Environment: environment, CreatedBy: actor(a.Name), CreatedAt: a.At, ExpiresAt: a.At.Add(joinWithin),
		}})
	}
	grant(a.Agent, tlsx.RoleAgent, e.ID)
	if !r.GetAgentOnly() && left.Servers > 0 && len(servers) < wantedServers {
		a.Server, a.Login = raftlog.RandomID(6), loginName(a.Name)
		if former, ok := Login(s, a.Name); ok {
			commands = append(commands, fsm.DeleteToken{ID: former})
		} else if user, exists := s.Token(a.Login); exists && user.Role != forestall.Revoked {
			return a, nil, fmt.Errorf("%w: the cluster already has a user %s, which would be this host's login; choose another name with --name", forestall.ErrExists, a.Login)
		}
		grant(a.Server, tlsx.RoleServer, "")
		grant(a.Login, string(rpc.Admin), "")
	}
	record, err := put(s, admissionPrefix+a.Name, a, time.Time{})
	return a, append(commands, record), err
}

// environmentFor returns the environment that a host joins. Its Index is 0 if it does not exist yet.
func environmentFor(s fsm.State, token forestall.JoinToken, r *forestallpb.AdmitHostRequest) (forestall.Environment, error) {
	id := cmp.Or(forestall.EnvironmentID(r.GetEnvironment()), token.Environment, forestall.EnvironmentID(r.GetName()))
	e, exists := s.Environment(id)
	domain := r.GetFailureDomain()
	switch {
	case token.Environment != "" && id != token.Environment:
		return e, &forestall.FieldError{Field: "environment", Value: string(id), Remedy: "omit it, because the token is only for environment " + string(token.Environment)}
	case exists && len(domain) > 0 && !slices.Equal(domain, e.FailureDomain):
		return e, &forestall.FieldError{
			Field: "failure_domain", Value: strings.Join(domain, ","),
			Remedy: fmt.Sprintf("omit it or choose another environment, because %s is in %s", id, strings.Join(e.FailureDomain, ",")),
		}
	case exists:
		return e, nil
	case len(domain) == 0:
		domain = []string{string(id)}
	}
	e = forestall.Environment{ID: id, FailureDomain: domain}
	return e, e.Validate()
}

// loginName returns the user name of root on a host, cut to the length of a name.
func loginName(host string) string {
	name := "root-" + host
	return strings.TrimRight(name[:min(len(name), 63)], "-.")
}

// Login returns the name of the login that a host received with its server, unless it was revoked.
func Login(s fsm.State, host string) (string, bool) {
	t, ok := s.Token(loginName(host))
	return t.ID, ok && t.CreatedBy == actor(host) && t.Role != forestall.Revoked
}
