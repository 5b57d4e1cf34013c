// Package client is the Go client for the Forestall API, also used by the CLI, agents
// and servers. It connects to any available server, retries calls when that is safe,
// and resumes watches across leader changes. It does not cache cluster state.
package client

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/resolver"
	"google.golang.org/grpc/resolver/manual"

	"github.com/forestall/forestall/api/convert"
	"github.com/forestall/forestall/api/forestallpb"
	retry "github.com/forestall/forestall/internal/backoff"
	"github.com/forestall/forestall/internal/net/link"
	"github.com/forestall/forestall/internal/net/tlsx"
)

// Config contains the parameters for [Dial].
type Config struct {
	// Addresses lists the servers as host:port. Calls rotate among them and skip
	// unreachable ones. A read that gets no response is also sent to the next. A single address pins the client to that server.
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
	// HostAdmission has the calls for host tokens.
	HostAdmission forestallpb.HostAdmissionClient
	// Console has the calls for sign-in, API tokens, summaries and history.
	Console forestallpb.ConsoleClient
	// Scoring has the calls that train and select the scoring model.
	Scoring forestallpb.ScoringClient
	// Fleet plans the loss of an environment, and returns the usage history of nodes.
	Fleet forestallpb.FleetClient
	// Forecasts lists what will run out.
	Forecasts forestallpb.ForecastsClient
	// Discovery finds workloads that Forestall could manage.
	Discovery forestallpb.DiscoveryClient
	// Proposals returns the specs of forestall create and forestall protect.
	Proposals forestallpb.ProposalsClient
	// Diagnostics returns logs and probe results.
	Diagnostics forestallpb.DiagnosticsClient
	// Incidents returns the timelines of incidents.
	Incidents forestallpb.IncidentsClient
	// Cost has the calls for spend, what-if plans and hosts.
	Cost forestallpb.CostClient
	// Monitoring has the calls for external alerts, scrape targets and installation checks.
	Monitoring forestallpb.MonitoringClient
	// Notifications has the calls for receivers and notices.
	Notifications forestallpb.NotificationsClient
	// Secrets has the calls for generated passwords.
	Secrets forestallpb.SecretsClient
	// Security has the calls for key rotation, approvals, the audit log and single sign-on.
	Security forestallpb.SecurityClient
	conn     *grpc.ClientConn
	cas      *atomic.Pointer[[]string] // CA fingerprints from the latest response
}

// retryBackoff is the delay between attempts. With jitter, five attempts take about 2 s.
var retryBackoff = retry.Policy{Min: 100 * time.Millisecond, Max: time.Second}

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
	options := []grpc.DialOption{
		grpc.WithResolvers(servers),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(convert.MaxResponse)),
		grpc.WithTransportCredentials(credentials.NewTLS(tlsx.ForGRPC(cfg.TLS))),
		grpc.WithDefaultServiceConfig(`{"loadBalancingConfig": [{"round_robin": {}}]}`),
		grpc.WithDisableRetry(), // the retry interceptor decides which calls are safe to retry
		link.Redial(3 * time.Second),
		link.Pings(true), // otherwise a call could go to a server that was lost long ago
		grpc.WithChainUnaryInterceptor(retrying(cfg), hedging(len(cfg.Addresses)), preferringLeader(len(cfg.Addresses)), noteCAs(cas)),
		grpc.WithChainStreamInterceptor(convertStreamErrors),
	}
	if !slices.ContainsFunc(cfg.Addresses, link.Proxied) {
		options = append(options, grpc.WithContextDialer(func(ctx context.Context, address string) (net.Conn, error) {
			return link.DialContext(ctx, "tcp", address)
		}))
	}
	conn, err := grpc.NewClient("forestall:///servers", append(options, cfg.Options...)...)
	if err != nil {
		return nil, fmt.Errorf("prepare connections to %s: %w", strings.Join(cfg.Addresses, ", "), err)
	}
	return &Client{
		ControlPlaneClient: forestallpb.NewControlPlaneClient(conn),
		Agent:              forestallpb.NewAgentLinkClient(conn),
		Enrollment:         forestallpb.NewEnrollmentClient(conn),
		HostAdmission:      forestallpb.NewHostAdmissionClient(conn),
		Console:            forestallpb.NewConsoleClient(conn),
		Scoring:            forestallpb.NewScoringClient(conn),
		Fleet:              forestallpb.NewFleetClient(conn),
		Forecasts:          forestallpb.NewForecastsClient(conn),
		Discovery:          forestallpb.NewDiscoveryClient(conn),
		Proposals:          forestallpb.NewProposalsClient(conn),
		Diagnostics:        forestallpb.NewDiagnosticsClient(conn),
		Incidents:          forestallpb.NewIncidentsClient(conn),
		Cost:               forestallpb.NewCostClient(conn),
		Monitoring:         forestallpb.NewMonitoringClient(conn),
		Notifications:      forestallpb.NewNotificationsClient(conn),
		Secrets:            forestallpb.NewSecretsClient(conn),
		Security:           forestallpb.NewSecurityClient(conn),
		conn:               conn,
		cas:                cas,
	}, nil
}

// Conn returns the underlying connection, for forwarding calls unchanged.
func (c *Client) Conn() grpc.ClientConnInterface { return c.conn }

// Close ends all calls and connections.
func (c *Client) Close() error { return c.conn.Close() }

// retrying retries a call when that is safe. Any call is retried if the server reports that it
// had no effect. After an unknown outcome, only reads and writes with a request ID are
// retried. The number of attempts and the caller's deadline limit the retries.
func retrying(cfg Config) grpc.UnaryClientInterceptor {
	return func(ctx context.Context, method string, req, reply any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption) error {
		var uncertain error // error of an attempt that may have taken effect
		for n := 0; ; n++ {
			err := convert.FromError(invoke(ctx, method, req, reply, cc, opts...))
			if e, ok := errors.AsType[*convert.Error](err); ok && e.Retry == convert.RetrySameRequestID {
				uncertain = err
			}
			if err == nil || n+1 >= cfg.Attempts || !isRetryable(method, req, err) || retryBackoff.Wait(ctx, n) != nil {
				if e, ok := errors.AsType[*convert.Error](err); ok && uncertain != nil && !isRead(method) && e.Retry == convert.RetrySafe {
					err = uncertain // this attempt had no effect, but an earlier one may have
				}
				if e, ok := errors.AsType[*convert.Error](err); ok && isRead(method) && e.Retry == convert.RetrySameRequestID {
					e.Retry = convert.RetrySafe // a read has no effect, whatever its outcome
				}
				return err
			}
			if cfg.Retried != nil {
				cfg.Retried(method, err)
			}
		}
	}
}

// isRetryable reports whether a retry is safe and may succeed.
func isRetryable(method string, req any, err error) bool {
	var e *convert.Error
	if !errors.As(err, &e) || isContextError(err) || strings.HasSuffix(method, "/Renew") || strings.HasSuffix(method, "/Enroll") {
		return false // a lease counts from its own request, and the callers of Renew and Enroll do their own retries
	}
	switch e.Reason {
	case "NO_LEADER", "NOT_LEADER", "UNAVAILABLE":
		return true // the call had no effect
	case "", "OUTCOME_UNKNOWN":
		return e.Retry == convert.RetrySameRequestID && isIdempotent(method, req)
	default:
		return false
	}
}

func isContextError(err error) bool {
	return errors.Is(err, context.DeadlineExceeded) || errors.Is(err, context.Canceled)
}

// isIdempotent reports whether repeating the call has no additional effect.
func isIdempotent(method string, req any) bool {
	if r, ok := req.(interface{ GetRequestId() string }); ok {
		return r.GetRequestId() != ""
	}
	return isRead(method)
}

func isRead(method string) bool {
	name := method[strings.LastIndexByte(method, '/')+1:]
	return strings.HasPrefix(name, "Get") || strings.HasPrefix(name, "List") || name == "Plan" || name == "Explain"
}

// convertStreamErrors makes stream errors match the sentinel errors of package forestall.
func convertStreamErrors(ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn, method string, streamer grpc.Streamer, opts ...grpc.CallOption) (grpc.ClientStream, error) {
	s, err := streamer(ctx, desc, cc, method, opts...)
	if err != nil {
		return nil, convert.FromError(err)
	}
	return convertingStream{s}, nil
}

type convertingStream struct{ grpc.ClientStream }

func (t convertingStream) RecvMsg(m any) error { return convert.FromError(t.ClientStream.RecvMsg(m)) }

func (t convertingStream) SendMsg(m any) error { return convert.FromError(t.ClientStream.SendMsg(m)) }
