package proxy

import (
	"bytes"
	"context"
	"io"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/routing"
)

// rpcBackend returns each message with its name in front. The message "end" ends the call, and "hang"
// gets no response.
type rpcBackend struct {
	*grpc.Server
	forestall.Endpoint
	code atomic.Uint32 // if set, the status of every call
}

func serveRPC(t *testing.T, name string, options ...grpc.ServerOption) *rpcBackend {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	noError(t, err)
	b := &rpcBackend{Endpoint: end(name, l.Addr().String(), 100)}
	b.Server = grpc.NewServer(append(options, grpc.UnknownServiceHandler(func(_ any, s grpc.ServerStream) error {
		s.SetTrailer(metadata.Pairs("served-by", name))
		for m := new(wrapperspb.StringValue); s.RecvMsg(m) == nil && m.Value != "end" && b.code.Load() == 0; {
			if m.Value == "hang" {
				<-s.Context().Done()
				return s.Context().Err()
			}
			if err := s.SendMsg(wrapperspb.String(name + m.Value)); err != nil {
				return err
			}
		}
		return status.Error(codes.Code(b.code.Load()), "out of stock")
	}))...)
	go func() { _ = b.Serve(l) }() // ends with Stop
	t.Cleanup(b.Stop)
	return b
}

func rpcRoute(protocol string, backends ...*rpcBackend) forestall.Route {
	r := routeOf(1, time.Minute)
	r.Listen.Protocol, r.Listen.HoldMax = protocol, 100
	for _, b := range backends {
		r.Endpoints = append(r.Endpoints, b.Endpoint)
	}
	return r
}

func channel(t *testing.T, address string, options ...grpc.DialOption) *grpc.ClientConn {
	c, err := grpc.NewClient("passthrough:///"+address, append([]grpc.DialOption{grpc.WithTransportCredentials(insecure.NewCredentials())}, options...)...)
	noError(t, err)
	t.Cleanup(func() { c.Close() })
	return c
}

func invoke(ctx context.Context, c *grpc.ClientConn, text string, options ...grpc.CallOption) (string, error) {
	var out wrapperspb.StringValue
	err := c.Invoke(ctx, "/stock.Stock/Get", wrapperspb.String(text), &out, options...)
	return out.Value, err
}

// openStream returns a bidirectional stream that has exchanged one message.
func openStream(t *testing.T, c *grpc.ClientConn) grpc.ClientStream {
	s, err := c.NewStream(t.Context(), &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}, "/stock.Stock/Watch")
	noError(t, err)
	noError(t, converse(s, "hello"))
	return s
}

func converse(s grpc.ClientStream, text string) error {
	_ = s.SendMsg(wrapperspb.String(text)) // RecvMsg returns the reason of an error
	return s.RecvMsg(new(wrapperspb.StringValue))
}

func TestCallsOfOneChannelAreBalanced(t *testing.T) {
	issued, trust := issuedFiles(t)
	serverTLS, err := credentials.NewServerTLSFromFile(issued.PairFile(), issued.PairFile())
	noError(t, err)
	for _, mode := range []string{"http", "grpc", "detect", "http with TLS"} {
		t.Run(mode, func(t *testing.T) {
			protocol, secure := strings.CutSuffix(mode, " with TLS")
			server, client := insecure.NewCredentials(), insecure.NewCredentials()
			if secure {
				server, client = serverTLS, credentials.NewTLS(trust)
			}
			r := rpcRoute(protocol, serveRPC(t, "a", grpc.Creds(server)), serveRPC(t, "b", grpc.Creds(server)))
			if secure {
				r.Listen.TLS, r.Listen.BackendTLS = forestall.TLSTerminate, forestall.BackendTLSVerifyFull
			}
			p := run(t, Config{CertFile: issued.PairFile(), CAFile: issued.CAFile(), DialTimeout: time.Minute})
			c, order := channel(t, apply(t, p, r), grpc.WithTransportCredentials(client)), ""
			for _, size := range []int{0, 10, 70_000, 3 << 20} {
				var trailer metadata.MD
				text := string(bytes.Repeat([]byte("0123456"), size/7))
				got, err := invoke(t.Context(), c, text, grpc.Trailer(&trailer))
				noError(t, err)
				if order += got[:1]; got != strings.Join(trailer["served-by"], "")+text {
					t.Errorf("%d bytes: got %d, and the trailer %v", size, len(got), trailer)
				}
			}
			if order != "abab" {
				t.Errorf("the calls reached %s", order)
			}
		})
	}
}

func TestDetectionPassesEncryptedClientsThrough(t *testing.T) {
	issued, trust := issuedFiles(t)
	serverTLS, err := credentials.NewServerTLSFromFile(issued.PairFile(), issued.PairFile())
	noError(t, err)
	address := apply(t, run(t, Config{}), rpcRoute(forestall.ProtocolDetect, serveRPC(t, "a", grpc.Creds(serverTLS))))
	if got, err := invoke(t.Context(), channel(t, address, grpc.WithTransportCredentials(credentials.NewTLS(trust))), ""); got != "a" {
		t.Error(got, err)
	}
}

func TestOnlyServerErrorsCountAgainstAnEndpoint(t *testing.T) {
	p, b := run(t, Config{}), serveRPC(t, "a")
	c := channel(t, apply(t, p, rpcRoute(forestall.ProtocolHTTP, b)))
	stream := openStream(t, c)
	for _, code := range []codes.Code{codes.OK, codes.NotFound, codes.PermissionDenied, codes.Unavailable, codes.Internal} {
		b.code.Store(uint32(code))
		if _, err := invoke(t.Context(), c, ""); status.Code(err) != code || err != nil && status.Convert(err).Message() != "out of stock" {
			t.Errorf("%s arrived as %v", code, err)
		}
	}
	if err := converse(stream, ""); status.Code(err) != codes.Internal {
		t.Errorf("the stream ended with %v", err)
	}
	b.code.Store(0)
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	if _, err := invoke(ctx, c, "hang"); status.Code(err) != codes.DeadlineExceeded {
		t.Errorf("a call without a response ended with %v", err)
	}
	for counts(t, p, "a").Open > 0 {
		<-time.After(time.Millisecond)
	}
	if got := counts(t, p, "a"); got.Total != 7 || got.Served != 3 || got.Errors != 3 || got.Failed != 1 || got.Latency.Quantile(0.5) == 0 {
		t.Errorf("%+v", got)
	}
}

func TestEndpointThatFailsCallsLosesItsWeight(t *testing.T) {
	bad := serveRPC(t, "b")
	bad.code.Store(uint32(codes.Internal))
	p := run(t, Config{Advise: func(forestall.Route) routing.Advice { return routing.Advice{Adapts: true} }})
	c := channel(t, apply(t, p, rpcRoute(forestall.ProtocolGRPC, serveRPC(t, "a"), bad)))
	for calls := 0; counts(t, p, "b").Lost < 90; calls++ {
		if _, err := invoke(t.Context(), c, ""); calls > 20_000 {
			t.Fatal(counts(t, p, "b"), err)
		}
	}
}

func TestDrainMovesCallsAtOnceAndStreamsAtItsDeadline(t *testing.T) {
	p, next := run(t, Config{}), serveRPC(t, "b")
	r := rpcRoute(forestall.ProtocolGRPC, serveRPC(t, "a"))
	c := channel(t, apply(t, p, r))
	finishing, endless := openStream(t, c), openStream(t, c)
	r = routing.Drain(routing.Join(r, "b", next.Address), "a", time.Now().Add(time.Hour))
	r.Version++
	apply(t, p, r)
	if got, err := invoke(t.Context(), c, ""); got != "b" {
		t.Errorf("a call during the drain: %q, %v", got, err)
	}
	if err := converse(finishing, "end"); err != io.EOF { // although the client has not closed its side
		t.Errorf("a stream that the server ended: %v", err)
	}
	noError(t, converse(endless, "more"))
	r = routing.Drain(r, "a", time.Now())
	r.Version++
	apply(t, p, r)
	if err := endless.RecvMsg(new(wrapperspb.StringValue)); status.Code(err) != codes.Unavailable {
		t.Errorf("a stream at the deadline: %v", err)
	}
}

func TestIdleStreamEndsWhenItsBackendDies(t *testing.T) {
	b := serveRPC(t, "a")
	r := rpcRoute(forestall.ProtocolGRPC, b)
	r.Listen.HoldMax = 0
	c := channel(t, apply(t, run(t, Config{}), r))
	s := openStream(t, c)
	b.Stop()
	if err := s.RecvMsg(new(wrapperspb.StringValue)); status.Code(err) != codes.Unavailable {
		t.Error(err)
	}
	if _, err := invoke(t.Context(), c, ""); status.Code(err) != codes.Unavailable || !strings.Contains(err.Error(), "no backend is available") {
		t.Error(err)
	}
}

func TestStreamLimitOfABackendFailsNoCall(t *testing.T) {
	c := channel(t, apply(t, run(t, Config{DialTimeout: time.Minute}), rpcRoute(forestall.ProtocolGRPC, serveRPC(t, "a", grpc.MaxConcurrentStreams(2)))))
	var all sync.WaitGroup
	for range 40 {
		all.Go(func() {
			if got, err := invoke(t.Context(), c, "x"); got != "ax" {
				t.Error(got, err)
			}
		})
	}
	all.Wait()
}
