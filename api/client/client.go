// Package client is the Go client for the Forestall API, also used by the CLI, agents
// and servers. It connects to any available server, retries calls when that is safe,
// and resumes watches across leader changes. It does not cache cluster state.
package client

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/resolver"
	"google.golang.org/grpc/resolver/manual"

	"github.com/forestall/forestall/api/convert"
	"github.com/forestall/forestall/api/forestallpb"
	retry "github.com/forestall/forestall/internal/backoff"
	"github.com/forestall/forestall/internal/net/tlsx"
)

// Config contains the parameters for [Dial].
type Config struct {
	// Addresses lists the servers as host:port. Calls rotate among them and skip
	// unreachable ones. A single address pins the client to that server.
	Addresses []string
	// TLS is the mutual TLS configuration. [Context.Config] builds it from PEM files.
	TLS *tls.Config
	// Attempts is the maximum number of attempts for a retryable call. The default is 5.
	Attempts int
	// Retried, if not nil, is called before each retry. It may be called concurrently.
	Retried func(method string, err error)
	// Options are additional gRPC dial options.
	Options []grpc.DialOption
}

// Client calls the API. It is safe for concurrent use. Its errors are of type
// *convert.Error and match the sentinel errors of package forestall with errors.Is.
type Client struct {
	forestallpb.ControlPlaneClient
	Agent      forestallpb.AgentLinkClient
	Enrollment forestallpb.EnrollmentClient
	// Console has the calls for sign-in, API tokens, summaries and history.
	Console forestallpb.ConsoleClient
	// Scoring has the calls that train and select the scoring model.
	Scoring forestallpb.ScoringClient
	// Forecasts lists what will run out.
	Forecasts forestallpb.ForecastsClient
	// Cost has the calls for spend, what-if plans and hosts.
	Cost forestallpb.CostClient
	// Monitoring has the calls for external alerts, scrape targets and installation checks.
	Monitoring forestallpb.MonitoringClient
	// Security has the calls for key rotation, approvals, the audit log and single sign-on.
	Security forestallpb.SecurityClient
	conn     *grpc.ClientConn
	cas      *atomic.Pointer[[]string] // fingerprints from the latest response
}

// pause is between attempts; with its jitter five attempts take about 2 s.
var pause = retry.Policy{Min: 100 * time.Millisecond, Max: time.Second}

// Dial prepares a client; it connects when first used. Close it after use.
func Dial(cfg Config) (*Client, error) {
	if len(cfg.Addresses) == 0 {
		return nil, errors.New("no server address: set FORESTALL_ADDR, --addr or a context")
	}
	if cfg.TLS == nil {
		return nil, errors.New("no TLS settings: mutual TLS is required")
	}
	if cfg.Attempts == 0 {
		cfg.Attempts = 5
	}
	servers := manual.NewBuilderWithScheme("forestall")
	var addresses []resolver.Address
	for _, a := range cfg.Addresses {
		addresses = append(addresses, resolver.Address{Addr: a})
	}
	servers.InitialState(resolver.State{Addresses: addresses})
	cas := new(atomic.Pointer[[]string])
	options := append([]grpc.DialOption{
		grpc.WithResolvers(servers),
		grpc.WithTransportCredentials(credentials.NewTLS(tlsx.ForGRPC(cfg.TLS))),
		grpc.WithDefaultServiceConfig(`{"loadBalancingConfig": [{"round_robin": {}}]}`),
		grpc.WithDisableRetry(), // ours know what may be repeated
		grpc.WithConnectParams(grpc.ConnectParams{
			MinConnectTimeout: 3 * time.Second,
			Backoff:           backoff.Config{BaseDelay: 100 * time.Millisecond, Multiplier: 1.6, Jitter: 0.2, MaxDelay: 2 * time.Second},
		}),
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: 15 * time.Second, Timeout: 5 * time.Second}),
		grpc.WithChainUnaryInterceptor(retrying(cfg), noteCAs(cas)),
		grpc.WithChainStreamInterceptor(translating),
	}, cfg.Options...)
	conn, err := grpc.NewClient("forestall:///servers", options...)
	if err != nil {
		return nil, fmt.Errorf("prepare connections to %s: %w", strings.Join(cfg.Addresses, ", "), err)
	}
	return &Client{
		ControlPlaneClient: forestallpb.NewControlPlaneClient(conn),
		Agent:              forestallpb.NewAgentLinkClient(conn),
		Enrollment:         forestallpb.NewEnrollmentClient(conn),
		Console:            forestallpb.NewConsoleClient(conn),
		Scoring:            forestallpb.NewScoringClient(conn),
		Forecasts:          forestallpb.NewForecastsClient(conn),
		Cost:               forestallpb.NewCostClient(conn),
		Monitoring:         forestallpb.NewMonitoringClient(conn),
		Security:           forestallpb.NewSecurityClient(conn),
		conn:               conn,
		cas:                cas,
	}, nil
}

// Conn returns the underlying connection, for forwarding calls unchanged.
func (c *Client) Conn() grpc.ClientConnInterface { return c.conn }

// Close ends all calls and connections.
func (c *Client) Close() error { return c.conn.Close() }

// retrying repeats what may be repeated, while there is a chance: an answer that
// nothing was done, for reads and writes alike; an unknown outcome only for a
// read or a write with a request id. The pause between has jitter, and the
// number of attempts and the caller's deadline bound it all.
func retrying(cfg Config) grpc.UnaryClientInterceptor {
	return func(ctx context.Context, method string, req, reply any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption) error {
		var doubt error // of an attempt that may have been carried out
		for n := 0; ; n++ {
			err := convert.FromError(invoke(ctx, method, req, reply, cc, opts...))
			if e, ok := errors.AsType[*convert.Error](err); ok && e.Retry == convert.RetrySameRequestID {
				doubt = err
			}
			if err == nil || n+1 >= cfg.Attempts || !repeatable(method, req, err) || pause.Wait(ctx, n) != nil {
				if e, ok := errors.AsType[*convert.Error](err); ok && doubt != nil && !reads(method) && e.Retry == convert.RetrySafe {
					err = doubt // that this attempt did nothing says nothing of the one before
				}
				if e, ok := errors.AsType[*convert.Error](err); ok && reads(method) && e.Retry == convert.RetrySameRequestID {
					e.Retry = convert.RetrySafe // whatever became of it, nothing was done
				}
				return err
			}
			if cfg.Retried != nil {
				cfg.Retried(method, err)
			}
		}
	}
}

// repeatable reports whether the same call again can do no harm and may help.
func repeatable(method string, req any, err error) bool {
	var e *convert.Error
	if !errors.As(err, &e) || ended(err) || strings.HasSuffix(method, "/Renew") || strings.HasSuffix(method, "/Enroll") {
		return false // a lease counts from its own request; the caller of both tries again by itself
	}
	switch e.Reason {
	case "NO_LEADER", "NOT_LEADER", "UNAVAILABLE":
		return true // nothing was done
	case "", "OUTCOME_UNKNOWN":
		return e.Retry == convert.RetrySameRequestID && harmless(method, req)
	default:
		return false
	}
}

func ended(err error) bool {
	return errors.Is(err, context.DeadlineExceeded) || errors.Is(err, context.Canceled)
}

// harmless reports whether doing it twice is doing it once.
func harmless(method string, req any) bool {
	if r, ok := req.(interface{ GetRequestId() string }); ok {
		return r.GetRequestId() != ""
	}
	return reads(method)
}

func reads(method string) bool {
	name := method[strings.LastIndexByte(method, '/')+1:]
	return strings.HasPrefix(name, "Get") || strings.HasPrefix(name, "List") || name == "Plan" || name == "Explain"
}

// translating gives the errors of streams their sentinels.
func translating(ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn, method string, streamer grpc.Streamer, opts ...grpc.CallOption) (grpc.ClientStream, error) {
	s, err := streamer(ctx, desc, cc, method, opts...)
	if err != nil {
		return nil, convert.FromError(err)
	}
	return translated{s}, nil
}

type translated struct{ grpc.ClientStream }

func (t translated) RecvMsg(m any) error { return convert.FromError(t.ClientStream.RecvMsg(m)) }
func (t translated) SendMsg(m any) error { return convert.FromError(t.ClientStream.SendMsg(m)) }
