// Package dns probes a name server with one query. It queries the resource directly,
// not through the host's resolver.
package dns

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"net"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/miekg/dns"

	"github.com/forestall/forestall/internal/net/netallow"
	"github.com/forestall/forestall/probes"
)

// tries is how many times the query is sent over UDP, which can lose packets.
const tries = 3

// Probe implements the dns probe type. The options name and type select the query.
func Probe(ctx context.Context, t probes.Target) probes.Result { return probes.Run(ctx, t, work) }

func work(ctx context.Context, t probes.Target) (probes.Answer, error) {
	name, kind := dns.Fqdn(t.Spec.Options["name"]), cmp.Or(t.Spec.Options["type"], "A")
	query := new(dns.Msg).SetQuestion(name, dns.StringToType[kind])
	query.SetEdns0(1232, false) // the buffer size from DNS Flag Day 2020, which avoids fragmentation
	reply, err := exchange(ctx, query, t.Endpoint())
	switch {
	case err != nil:
		return probes.Answer{}, fmt.Errorf("%s %s: %w", kind, name, err)
	case reply.Rcode == dns.RcodeRefused && prohibited(reply):
		return probes.Answer{}, probes.Unclear(fmt.Errorf("%s %s: the server does not accept queries from this node; check its access list", kind, name))
	case reply.Rcode != dns.RcodeSuccess:
		return probes.Answer{}, fmt.Errorf("%s %s: the server returned %s", kind, name, dns.RcodeToString[reply.Rcode])
	}
	found, ttl := read(reply, query.Question[0].Qtype)
	if len(found) == 0 {
		return probes.Answer{}, fmt.Errorf("%s %s: the response has no such record", kind, name)
	}
	all := strings.Join(found, ", ")
	return probes.Answer{
		Reason: fmt.Sprintf("%s %s: %s", kind, name, probes.Quote(all)),
		Value:  probes.Values(map[string]string{"answer": all, "ttl": strconv.Itoa(int(ttl))}),
	}, nil
}

// prohibited reports whether the server names its access list as the reason for an error (RFC 8914).
func prohibited(reply *dns.Msg) bool {
	opt := reply.IsEdns0()
	return opt != nil && slices.ContainsFunc(opt.Option, func(o dns.EDNS0) bool {
		e, ok := o.(*dns.EDNS0_EDE)
		return ok && e.InfoCode == dns.ExtendedErrorCodeProhibited
	})
}

// exchange sends the query over UDP, and retries over TCP if the response is truncated.
func exchange(ctx context.Context, query *dns.Msg, server string) (*dns.Msg, error) {
	deadline, _ := ctx.Deadline()
	each := time.Until(deadline) / tries
	for network := "udp"; ; {
		reply, err := once(ctx, query, network, server, each)
		switch {
		case err == nil && reply.Truncated && network == "udp":
			network, each = "tcp", time.Until(deadline)
		case err == nil || network == "tcp" || ctx.Err() != nil || !timedOut(err):
			return reply, err
		}
	}
}

func timedOut(err error) bool {
	late, ok := errors.AsType[interface {
		error
		Timeout() bool
	}](err)
	return ok && late.Timeout()
}

func once(ctx context.Context, query *dns.Msg, network, server string, wait time.Duration) (*dns.Msg, error) {
	wait = max(wait, time.Millisecond)
	dialer := &net.Dialer{Timeout: wait, Control: netallow.Control(ctx, server)}
	reply, _, err := (&dns.Client{Net: network, Timeout: wait, Dialer: dialer}).ExchangeContext(ctx, query, server)
	if err == nil && (!reply.Response || len(reply.Question) != 1 || !strings.EqualFold(reply.Question[0].Name, query.Question[0].Name) || reply.Question[0].Qtype != query.Question[0].Qtype) {
		return nil, errors.New("the response does not match the query")
	}
	return reply, err
}

// read returns the sorted data of the records of type kind, and their lowest TTL in seconds.
func read(reply *dns.Msg, kind uint16) (found []string, ttl uint32) {
	ttl = math.MaxInt32
	for _, r := range reply.Answer {
		if h := r.Header(); h.Rrtype == kind {
			found = append(found, strings.TrimPrefix(r.String(), h.String()))
			ttl = min(ttl, h.Ttl)
		}
	}
	slices.Sort(found)
	return found, ttl
}
