// Package http serves the REST API through grpc-gateway, watches as server-sent
// events, and the OpenAPI and JSON Schema documents.
//
// Every API call passes through the in-process gRPC server, which authorizes it. This
// package only requires that the caller is authenticated. It does not terminate TLS.
package http

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"net"
	nethttp "net/http"
	"net/url"
	"strings"
	"sync"
	"time"
	"unicode/utf8"

	"github.com/grpc-ecosystem/grpc-gateway/v2/runtime"
	"github.com/grpc-ecosystem/grpc-gateway/v2/utilities"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/test/bufconn"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/forestall/forestall/api/convert"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/api/openapi"
)

// Size and time limits of an HTTP request.
const (
	maxBody      = 1 << 20          // bytes
	heartbeat    = 15 * time.Second // between comments on a quiet event stream
	writeTimeout = 10 * time.Second // for one write to a client that does not read
)

// Config contains the parameters for [New].
type Config struct {
	// GRPC is the server that handles the calls, as returned by rpc.New.
	GRPC *grpc.Server
	// OnBehalf returns a context that carries the identity of the request's client (see
	// rpc.Gateway). ok is false if the client is not authenticated.
	OnBehalf func(ctx context.Context, r *nethttp.Request) (_ context.Context, ok bool)
	// MayView returns an error unless the request's client has read access.
	MayView func(*nethttp.Request) error
	// Ready returns an error unless a leader is known and this server accepts calls.
	Ready   func(context.Context) error
	Metrics nethttp.Handler
	// AgentMetrics, if set, serves the metrics of the agent in the path value "node".
	AgentMetrics nethttp.Handler
	// Schemas holds JSON Schema documents by name ("group", "environment").
	Schemas map[string][]byte
	Log     *slog.Logger
	// UI holds the files of the web UI. If it is nil or empty, /ui/ explains how to build them.
	UI fs.FS
	// SessionCookie is the name of the cookie that holds a browser session.
	SessionCookie string
}

// Handler serves the HTTP API. [Handler.Run] must be running for it to handle calls.
type Handler struct {
	cfg      Config
	listener *bufconn.Listener
	conn     *grpc.ClientConn
	mux      nethttp.Handler
	api      forestallpb.ControlPlaneClient
}

// marshaler uses the field names of the .proto files, as documented, and rejects unknown
// fields.
func marshaler() runtime.Marshaler {
	return singleDocument{&runtime.JSONPb{
		MarshalOptions:   protojson.MarshalOptions{UseProtoNames: true},
		UnmarshalOptions: protojson.UnmarshalOptions{DiscardUnknown: false},
	}}
}

// singleDocument requires the body to be exactly one JSON document. The gateway's own decoder
// ignores anything after the first one.
type singleDocument struct{ *runtime.JSONPb }

func (m singleDocument) NewDecoder(r io.Reader) runtime.Decoder {
	return runtime.DecoderFunc(func(into any) error {
		b, err := io.ReadAll(r)
		switch {
		case err != nil:
			return err
		case len(b) == 0:
			return io.EOF // some calls allow an empty body
		case !json.Valid(b):
			return errors.New("the body is not one JSON document")
		}
		return m.Unmarshal(b, into)
	})
}

// parseStrictly installs the strict query parser once per process. grpc-gateway stores its
// parser in a package variable, so it applies to every mux.
var parseStrictly sync.Once

// New returns a handler for all HTTP paths. Its resources are released when Run
// returns.
func New(cfg Config) (*Handler, error) {
	h := &Handler{cfg: cfg, listener: bufconn.Listen(256 << 10)}
	conn, err := grpc.NewClient("passthrough:///in-process", grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(convert.MaxResponse)),
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) { return h.listener.DialContext(ctx) }))
	if err != nil {
		return nil, fmt.Errorf("connect HTTP to gRPC: %w", err)
	}
	h.conn, h.api = conn, forestallpb.NewControlPlaneClient(conn)
	parseStrictly.Do(func() { runtime.NewServeMux(runtime.SetQueryParameterParser(strictQuery{})) })
	gateway := runtime.NewServeMux(
		runtime.WithDisablePathLengthFallback(), // a POST to a path that can only be read is an error, not a read
		runtime.WithMarshalerOption(runtime.MIMEWildcard, marshaler()),
		// HTTP clients cannot set gRPC metadata. The client's identity comes only from the
		// metadata that OnBehalf put in the context.
		runtime.WithMetadata(func(ctx context.Context, _ *nethttp.Request) metadata.MD {
			md, _ := metadata.FromOutgoingContext(ctx) // keep the metadata from OnBehalf, which the gateway would replace
			return md
		}),
		runtime.WithForwardResponseOption(h.setCookie),
		runtime.WithIncomingHeaderMatcher(func(string) (string, bool) { return "", false }),
		runtime.WithOutgoingHeaderMatcher(func(string) (string, bool) { return "", false }),
	)
	if err := errors.Join(
		forestallpb.RegisterControlPlaneHandler(context.Background(), gateway, conn),
		forestallpb.RegisterMonitoringHandler(context.Background(), gateway, conn),
		forestallpb.RegisterFederationHandler(context.Background(), gateway, conn),
		forestallpb.RegisterSecurityHandler(context.Background(), gateway, conn),
		forestallpb.RegisterConsoleHandler(context.Background(), gateway, conn),
		forestallpb.RegisterScoringHandler(context.Background(), gateway, conn),
		forestallpb.RegisterDiscoveryHandler(context.Background(), gateway, conn),
		forestallpb.RegisterProposalsHandler(context.Background(), gateway, conn),
		forestallpb.RegisterDiagnosticsHandler(context.Background(), gateway, conn),
		forestallpb.RegisterIncidentsHandler(context.Background(), gateway, conn),
		forestallpb.RegisterHostAdmissionHandler(context.Background(), gateway, conn),
		forestallpb.RegisterFleetHandler(context.Background(), gateway, conn),
		forestallpb.RegisterForecastsHandler(context.Background(), gateway, conn),
		forestallpb.RegisterSecretsHandler(context.Background(), gateway, conn),
		forestallpb.RegisterCostHandler(context.Background(), gateway, conn),
		forestallpb.RegisterNotificationsHandler(context.Background(), gateway, conn),
		forestallpb.RegisterEnvironmentMovesHandler(context.Background(), gateway, conn),
	); err != nil {
		return nil, fmt.Errorf("register REST routes: %w", errors.Join(err, conn.Close()))
	}
	h.mux = h.routes(gateway)
	return h, nil
}

// strictQuery refuses query parameters that the request does not have: a
// misspelt validate_only must not become a write.
type strictQuery struct{ runtime.DefaultQueryParser }

func (q strictQuery) Parse(m proto.Message, values url.Values, filter *utilities.DoubleArray) error {
	for name := range values {
		fields := m.ProtoReflect().Descriptor().Fields()
		for part := range strings.SplitSeq(name, ".") {
			var f protoreflect.FieldDescriptor
			if fields != nil {
				f = fields.ByName(protoreflect.Name(part))
			}
			if f == nil {
				return status.Errorf(codes.InvalidArgument, "unknown query parameter %q; see /openapi.json", name)
			}
			fields = nil
			if inner := f.Message(); inner != nil {
				fields = inner.Fields()
			}
		}
	}
	return q.DefaultQueryParser.Parse(m, values, filter)
}

// routes lists every path. Only /healthz, sign-in and the UI's files need no credentials.
func (h *Handler) routes(gateway nethttp.Handler) nethttp.Handler {
	mux := nethttp.NewServeMux()
	mux.HandleFunc("GET /healthz", func(w nethttp.ResponseWriter, _ *nethttp.Request) { document(w, "text/plain", []byte("ok\n")) })
	mux.Handle("GET /readyz", h.requireAuth(nethttp.HandlerFunc(h.ready)))
	mux.Handle("GET /metrics", h.requireViewer(h.cfg.Metrics))
	if h.cfg.AgentMetrics != nil {
		mux.Handle("GET /metrics/agents/{node}", h.requireViewer(h.cfg.AgentMetrics))
	}
	mux.Handle("GET /openapi.json", h.requireViewer(file("application/json", openapi.JSON)))
	for name, schema := range h.cfg.Schemas {
		mux.Handle("GET /schema/"+name+".json", h.requireViewer(file("application/schema+json", schema)))
	}
	mux.Handle("GET /v1/watch", h.requireAuth(nethttp.HandlerFunc(h.watch)))
	mux.Handle("POST /v1/alertmanager", h.requireAuth(nethttp.HandlerFunc(h.receiveAlerts)))
	mux.Handle("GET /v1/prometheus/{kind}", h.requireAuth(nethttp.HandlerFunc(h.scrapeTargets)))
	mux.Handle("GET /{$}", nethttp.RedirectHandler("/ui/", nethttp.StatusFound))
	mux.HandleFunc("GET /ui/", h.page)
	mux.HandleFunc("GET /ui/assets/{name}", h.asset)
	for _, route := range []string{"POST /v1/session", "GET /v1/oidc", "POST /v1/oidc:start", "POST /v1/oidc:finish"} {
		mux.Handle(route, h.signIn(gateway))
	}
	mux.Handle("/v1/", h.requireAuth(gateway))
	// Reject cross-origin requests (CSRF): a browser also presents its client certificate for
	// requests that another site triggers.
	return nethttp.NewCrossOriginProtection().Handler(mux)
}

// Run serves until ctx is done. No calls are in flight when it returns.
func (h *Handler) Run(ctx context.Context) error {
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error {
		if err := h.cfg.GRPC.Serve(h.listener); err != nil && ctx.Err() == nil {
			return fmt.Errorf("serve gRPC to HTTP: %w", err)
		}
		return nil
	})
	g.Go(func() error {
		<-ctx.Done()
		return errors.Join(h.conn.Close(), h.listener.Close())
	})
	return g.Wait()
}

// ServeHTTP implements http.Handler.
func (h *Handler) ServeHTTP(w nethttp.ResponseWriter, r *nethttp.Request) {
	r.Body = nethttp.MaxBytesReader(w, r.Body, maxBody)
	if err := validateURL(r.URL); err != nil {
		fail(w, r, err)
		return
	}
	h.mux.ServeHTTP(w, r)
}

// validateURL rejects a malformed query, and invalid UTF-8, which gRPC cannot transmit.
func validateURL(u *url.URL) error {
	if !utf8.ValidString(u.Path) {
		return &forestall.FieldError{Field: "path", Value: u.EscapedPath(), Remedy: "use UTF-8"}
	}
	q, err := url.ParseQuery(u.RawQuery)
	if err != nil {
		return &forestall.FieldError{Field: "query", Value: u.RawQuery, Remedy: "use name=value&name=value, percent-encoded"}
	}
	for name, values := range q {
		for _, v := range append(values, name) {
			if !utf8.ValidString(v) {
				return &forestall.FieldError{Field: name, Value: v, Remedy: "use UTF-8"}
			}
		}
	}
	return nil
}

// requireAuth rejects unauthenticated requests, and adds the client's identity to the context.
func (h *Handler) requireAuth(next nethttp.Handler) nethttp.Handler {
	return nethttp.HandlerFunc(func(w nethttp.ResponseWriter, r *nethttp.Request) {
		ctx, ok := h.cfg.OnBehalf(r.Context(), r)
		if !ok {
			fail(w, r, errNoCertificate)
			return
		}
		if name := r.Header.Get("Forestall-Datacenter"); name != "" {
			if err := forestall.CheckName("Forestall-Datacenter", name); err != nil {
				fail(w, r, err)
				return
			}
			ctx = metadata.AppendToOutgoingContext(ctx, "forestall-datacenter", name)
		}
		next.ServeHTTP(w, r.WithContext(ctx))
	})
}

// requireViewer rejects clients without read access to the whole cluster.
func (h *Handler) requireViewer(next nethttp.Handler) nethttp.Handler {
	return h.requireAuth(nethttp.HandlerFunc(func(w nethttp.ResponseWriter, r *nethttp.Request) {
		if err := h.cfg.MayView(r); err != nil {
			fail(w, r, fmt.Errorf("%s: %w", r.URL.Path, err))
			return
		}
		next.ServeHTTP(w, r)
	}))
}

func (h *Handler) ready(w nethttp.ResponseWriter, r *nethttp.Request) {
	if err := h.cfg.Ready(r.Context()); err != nil {
		nethttp.Error(w, err.Error(), nethttp.StatusServiceUnavailable)
		return
	}
	document(w, "text/plain", []byte("ready\n"))
}

func file(kind string, body []byte) nethttp.Handler {
	return nethttp.HandlerFunc(func(w nethttp.ResponseWriter, _ *nethttp.Request) { document(w, kind, body) })
}

func document(w nethttp.ResponseWriter, kind string, body []byte) {
	w.Header().Set("Content-Type", kind)
	w.Header().Set("X-Content-Type-Options", "nosniff")
	_, _ = w.Write(body) // a write fails only if the client has disconnected
}

// fail writes err in the gateway's format: google.rpc.Status as JSON.
func fail(w nethttp.ResponseWriter, r *nethttp.Request, err error) {
	runtime.DefaultHTTPErrorHandler(r.Context(), runtime.NewServeMux(), marshaler(), w, r, convert.Status(err).Err())
}
