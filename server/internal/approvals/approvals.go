// Package approvals implements the policy that a second person must approve each change.
package approvals

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/rpc"
	"github.com/forestall/forestall/server/consensus"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/access"
	"github.com/forestall/forestall/server/internal/raftlog"
)

const (
	policyRecord  = "approval-policy"
	requestPrefix = "approval/"

	eventApprovalPolicy    = "approval.policy"
	eventApprovalRequested = "approval.requested"
	eventApprovalReviewed  = "approval.reviewed"

	requestTTL      = 24 * time.Hour // lifetime of a request, and again of its approval
	retryWindow     = time.Minute    // how long a used approval covers retries of the same call
	maxOpenRequests = 32             // open requests of one user
)

// Store keeps the policy and the requests in the datacenter's log.
type Store struct {
	Raft *raftlog.Log
	// Roles are the role mappings of single sign-on.
	Roles []access.Role
}

// approval is the replicated record of a request for approval.
type approval struct {
	rpc.Approval
	Owner     string `json:"owner,omitempty"` // the creator, if the requester is an API token
	Used      bool   `json:"used,omitempty"`
	RequestID string `json:"request_id,omitempty"` // request ID of the call that used the approval
}

func readApproval(record fsm.SecurityRecord) (a approval, ok bool) {
	ok = json.Unmarshal(record.Value, &a) == nil && time.Now().Before(record.Expires)
	a.Expires = record.Expires
	return a, ok
}

// ApprovalRequired implements rpc.SecurityBackend.
func (s *Store) ApprovalRequired() bool {
	return string(s.Raft.State().SecurityRecord(policyRecord).Value) == "true"
}

// SetApprovalPolicy implements rpc.SecurityBackend.
func (s *Store) SetApprovalPolicy(ctx context.Context, w rpc.Write, required bool) error {
	state, err := s.Raft.Read(ctx, consensus.Default)
	if err != nil {
		return err
	}
	if required && !s.hasSecondApprover(state, w.Caller) {
		return fmt.Errorf("%w: no other user could approve your changes; first add one, who must log in: forestall token create --role approver --name NAME", forestall.ErrRefused)
	}
	record, message := state.SecurityRecord(policyRecord), "changes no longer require a second person's approval"
	if record.Backup = true; required {
		message = "changes now require a second person's approval"
	}
	return s.Raft.PutSecurity(ctx, w, record, required, eventApprovalPolicy, message)
}

func (s *Store) hasSecondApprover(state fsm.State, c rpc.Caller) bool {
	approves := func(role string) bool { return role == string(rpc.Approver) || role == string(rpc.Admin) }
	for t := range state.Tokens() {
		if approves(t.Role) && t.UsedBy != "" && t.Scope == nil {
			return true
		}
	}
	return c.Name != forestall.FirstAdmin && !isAPIToken(c) ||
		slices.ContainsFunc(s.Roles, func(r access.Role) bool { return approves(r.Role) && !r.Limited() })
}

func isAPIToken(c rpc.Caller) bool { return strings.HasPrefix(c.Name, forestall.TokenAPI+".") }

// Approvals implements rpc.SecurityBackend.
func (s *Store) Approvals() (open []rpc.Approval) {
	for _, record := range s.Raft.State().SecurityRecords(requestPrefix) {
		if a, ok := readApproval(record); ok && !a.Used {
			open = append(open, a.Approval)
		}
	}
	slices.SortStableFunc(open, func(x, y rpc.Approval) int { return x.Created.Compare(y.Created) })
	return open
}

// Alerts returns an alert for each request that awaits its review.
func (s *Store) Alerts() (alerts []forestall.Alert) {
	for _, a := range s.Approvals() {
		if a.Approver == "" {
			summary := fmt.Sprintf("%s by %s needs a second person's approval; run forestall approval approve %s", a, a.Requester, a.ID)
			alerts = append(alerts, forestall.Alert{Name: "ChangeAwaitsApproval", Subject: a.ID, Severity: "warning", Summary: summary})
		}
	}
	return alerts
}

// UseApproval implements rpc.SecurityBackend.
func (s *Store) UseApproval(ctx context.Context, c rpc.Caller, call rpc.Approval, requestID string) (rpc.Approval, error) {
	state, err := s.Raft.Read(ctx, consensus.Default)
	if err != nil {
		return call, err
	}
	key := fmt.Sprintf("%s%x", requestPrefix, sha256.Sum256(fmt.Appendf(nil, "%q %q %q %q", c.Name, call.Method, call.Target, call.Request)))
	w, record, now := rpc.Write{Caller: c}, state.SecurityRecord(key), time.Now().UTC()
	a, exists := readApproval(record)
	switch {
	case exists && (a.Approver == "" || a.Used && requestID != "" && a.RequestID == requestID):
		return a.Approval, nil
	case exists && !a.Used:
		a.Used, a.RequestID, record.Expires = true, requestID, now.Add(retryWindow)
		return a.Approval, s.Raft.PutSecurity(ctx, w, record, a, "", "")
	}
	if own := slices.DeleteFunc(s.Approvals(), func(a rpc.Approval) bool { return a.Requester != c.Name }); len(own) >= maxOpenRequests {
		return call, fmt.Errorf("%w: you have %d open requests; withdraw some with forestall approval reject", forestall.ErrRefused, len(own))
	}
	a = approval{Approval: call}
	a.ID, a.Requester, a.Created, record.Expires = raftlog.RandomID(5), c.Name, now, now.Add(requestTTL)
	if t, ok := state.Token(c.Token); ok && isAPIToken(c) {
		creators := t.Creators()
		a.Owner = creators[len(creators)-1]
	}
	return a.Approval, s.Raft.PutSecurity(ctx, w, record, a, eventApprovalRequested, fmt.Sprintf("request %s by %s needs approval: %s", a.ID, c.Name, a))
}

func (s *Store) find(id string) (fsm.SecurityRecord, approval, error) {
	for _, record := range s.Raft.State().SecurityRecords(requestPrefix) {
		if a, ok := readApproval(record); ok && a.ID == id {
			return record, a, nil
		}
	}
	return fsm.SecurityRecord{}, approval{}, fmt.Errorf("request %q: %w", id, forestall.ErrUnknown)
}

// RestoreApproval implements rpc.SecurityBackend.
func (s *Store) RestoreApproval(ctx context.Context, c rpc.Caller, used rpc.Approval) error {
	record, a, err := s.find(used.ID)
	if err != nil || time.Until(used.Expires) <= retryWindow { // a retry, whose first attempt may have succeeded
		return err
	}
	a.Used, record.Expires = false, used.Expires
	return s.Raft.PutSecurity(ctx, rpc.Write{Caller: c}, record, a, "", "")
}

// personOf normalizes a user name by removing the OIDC prefix and anything after "@". One
// person's certificate, single sign-on account and name in another datacenter then usually
// compare equal.
func personOf(name string) string {
	name, _, _ = strings.Cut(strings.TrimPrefix(name, access.OIDCPrefix), "@")
	return strings.ToLower(name)
}

// ReviewApproval implements rpc.SecurityBackend.
func (s *Store) ReviewApproval(ctx context.Context, w rpc.Write, id string, approve bool) (rpc.Approval, error) {
	record, a, err := s.find(id)
	switch reviewer := personOf(w.Caller.Name); {
	case err != nil:
	case !approve:
		err = s.Raft.PutSecurity(ctx, w, record, nil, eventApprovalReviewed, fmt.Sprintf("request %s by %s rejected: %s", id, a.Requester, a))
	case isAPIToken(w.Caller):
		err = fmt.Errorf("%w: an API token cannot approve a request", forestall.ErrPermissionDenied)
	case reviewer == personOf(a.Requester) || reviewer == personOf(a.Owner):
		err = fmt.Errorf("%w: request %s is your own or your API token's; another person must approve it", forestall.ErrPermissionDenied, id)
	case a.Approver == "":
		a.Approver, a.Expires = w.Caller.Name, time.Now().UTC().Add(requestTTL)
		record.Expires = a.Expires
		err = s.Raft.PutSecurity(ctx, w, record, a, eventApprovalReviewed, fmt.Sprintf("request %s by %s approved: %s", id, a.Requester, a))
	}
	return a.Approval, err
}
