// Package grpc probes a resource with the gRPC health checking protocol, on a new
// connection.
//
// See https://github.com/grpc/grpc/blob/master/doc/health-checking.md.
package grpc

import (
	"context"
	"errors"
	"fmt"
	"net"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	health "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/probes"
)

// Probe implements the grpc probe type. It checks the service named by the service
// option, or the whole server if the option is not set.
func Probe(ctx context.Context, t probes.Target) probes.Result { return probes.Run(ctx, t, work) }

func work(ctx context.Context, t probes.Target) (a probes.Answer, err error) {
	secure, err := probes.TLS(t, t.Spec.Options["tls"], &a.Ends)
	if err != nil {
		return a, err
	}
	authorization, err := probes.Authorization(t)
	if err != nil {
		return a, err
	}
	if authorization != "" {
		ctx = metadata.AppendToOutgoingContext(ctx, "authorization", authorization)
	}
	creds := insecure.NewCredentials()
	if secure != nil {
		creds = credentials.NewTLS(secure)
	}
	c, err := grpc.NewClient("passthrough:///"+t.Endpoint(), grpc.WithTransportCredentials(creds), grpc.WithDisableRetry(), grpc.WithDisableServiceConfig(),
		grpc.WithMaxHeaderListSize(16<<10), grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(16<<10)),
		grpc.WithContextDialer(func(_ context.Context, address string) (net.Conn, error) { // gRPC's context ends with the dial, so use the probe's
			return probes.Dial(ctx, "tcp", address)
		}))
	if err != nil {
		return a, probes.Unclear(err)
	}
	defer c.Close()
	service := t.Spec.Options["service"]
	r, err := health.NewHealthClient(c).Check(ctx, &health.HealthCheckRequest{Service: service})
	switch s := status.Convert(err); {
	case s.Code() == codes.Unimplemented:
		return a, probes.Unclear(errors.New("the server does not implement the gRPC health protocol"))
	case authorization != "" && (s.Code() == codes.Unauthenticated || s.Code() == codes.PermissionDenied):
		return a, probes.Unclear(fmt.Errorf("%v; check the token in options.token_file", s.Code()))
	case s.Code() == codes.NotFound:
		return a, fmt.Errorf("the server has no service %q", service)
	case err != nil:
		return a, probes.Failed(failureOf(s.Code()), fmt.Errorf("%v: %s", s.Code(), probes.Quote(s.Message())))
	case r.GetStatus() != health.HealthCheckResponse_SERVING:
		return a, fmt.Errorf("service %q is %s", service, r.GetStatus())
	}
	a.Reason = fmt.Sprintf("service %q is SERVING", service)
	return a, nil
}

func failureOf(code codes.Code) forestall.ProbeFailure {
	switch code {
	case codes.Unauthenticated, codes.PermissionDenied:
		return forestall.ProbeInconclusive
	case codes.ResourceExhausted:
		return forestall.ProbeBusy
	case codes.Unavailable, codes.DeadlineExceeded, codes.Canceled:
		return forestall.ProbeNoResponse
	default:
		return forestall.ProbeWrongResponse
	}
}
