// Package provider defines the contract between the leader and the code that creates hosts.
// The JSON forms of Request and Response are the public contract of the exec provider; see
// docs/reference/providers.md.
package provider

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/forestall/forestall/api/forestall"
)

// Func performs one action. It may be called concurrently, but a leader makes only one
// call at a time for each host.
type Func func(context.Context, *forestall.HostProvider, Request) (Response, error)

// The actions that a host provider supports. All except Create are safe to repeat.
const (
	Create  = "create"
	List    = "list"
	Stop    = "stop"
	Start   = "start"
	Destroy = "destroy" // succeeds if the host does not exist
	Check   = "check"   // fails if Create would; see Response.CanCheck
)

// Request asks for an action. Cluster, Environment and Host are the tags of a host, and a
// provider must not touch a machine without them.
type Request struct {
	Action      string                  `json:"action"`
	Cluster     string                  `json:"cluster"`
	Environment forestall.EnvironmentID `json:"environment"`
	Host        forestall.NodeID        `json:"host,omitempty"`
	Instance    string                  `json:"instance,omitempty"` // the provider's ID, if it is known
	Size        forestall.HostSize      `json:"size,omitzero"`
	UserData    string                  `json:"user_data,omitempty"` // contains the join token
	PageToken   string                  `json:"page_token,omitempty"`
	EC2         *forestall.EC2Provider  `json:"ec2,omitempty"`
	Instances   []string                `json:"instances,omitempty"` // the known IDs, for List of type ec2
}

// Response is the result of an action.
type Response struct {
	Instance      string    `json:"instance,omitempty"`
	Hosts         []Machine `json:"hosts,omitzero"` // not nil in response to List
	NextPageToken string    `json:"next_page_token,omitempty"`
	Error         *Error    `json:"error,omitempty"`
	// Incomplete is why a list may lack some machines.
	Incomplete string `json:"incomplete,omitempty"`
	// CanCheck is true in the response to List if the provider supports Check.
	CanCheck bool `json:"can_check,omitempty"`
}

// Machine is a tagged host that exists at the provider, or was terminated recently.
type Machine struct {
	Host       forestall.NodeID `json:"host"`
	Instance   string           `json:"instance,omitempty"`
	Size       string           `json:"size,omitempty"`
	Stopped    bool             `json:"stopped,omitempty"`
	Terminated bool             `json:"terminated,omitempty"`
	Reason     string           `json:"state_reason,omitempty"` // why it is stopped or terminated
}

// Error codes.
const (
	Throttled = "throttled" // nothing was done; the call is repeated later
	Temporary = "temporary" // the result is unknown, and repeating the same call is safe
	Exhausted = "exhausted" // the size is not available
	Failed    = "failed"
)

// Error is a failure that a provider classified.
type Error struct {
	Code    string `json:"code"`
	Message string `json:"message"`
}

func (e *Error) Error() string { return e.Code + ": " + e.Message }

// IsThrottled reports whether err asks the caller to slow down.
func IsThrottled(err error) bool {
	e, ok := errors.AsType[*Error](err)
	return ok && e.Code == Throttled
}

// IsRetryable reports whether the call that returned err may be repeated, even if it is Create.
func IsRetryable(err error) bool {
	e, ok := errors.AsType[*Error](err)
	return ok && (e.Code == Throttled || e.Code == Temporary)
}

const maxPages = 10_000

// ListAll merges all pages of r's environment, or returns an error. A missing page would make
// hosts look lost.
func (f Func) ListAll(ctx context.Context, p *forestall.HostProvider, r Request) (Response, error) {
	var all Response
	r.Action = List
	for range maxPages {
		page, err := f(ctx, p, r)
		all.Hosts, all.Incomplete, all.CanCheck = append(all.Hosts, page.Hosts...), cmp.Or(all.Incomplete, page.Incomplete), all.CanCheck || page.CanCheck
		switch {
		case err != nil:
			return Response{}, err
		case page.Hosts == nil:
			return Response{}, errors.New(`the response has no "hosts"; return an empty list if there are none`)
		case page.NextPageToken == "":
			return all, nil
		case page.NextPageToken == r.PageToken:
			return Response{}, errors.New("next_page_token did not change; omit it on the last page")
		}
		r.PageToken = page.NextPageToken
	}
	return Response{}, fmt.Errorf("more than %d pages", maxPages)
}
