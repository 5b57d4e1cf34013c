package client_test

import (
	"context"
	"crypto/tls"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/test/bufconn"

	"github.com/forestall/forestall/api/client"
	"github.com/forestall/forestall/api/forestallpb"
)

// slowServer responds with its name after a delay.
type slowServer struct {
	forestallpb.UnimplementedControlPlaneServer
	name  string
	delay time.Duration
}

func (s slowServer) GetStatus(ctx context.Context, _ *forestallpb.GetStatusRequest) (*forestallpb.GetStatusResponse, error) {
	select {
	case <-ctx.Done():
		return nil, ctx.Err()
	case <-time.After(s.delay):
		return &forestallpb.GetStatusResponse{Server: s.name}, nil
	}
}

func TestReadGoesToTheNextServerIfOneDoesNotRespond(t *testing.T) {
	for name, tt := range map[string]struct {
		delays [3]time.Duration
		within time.Duration
	}{
		"two servers hang": {[3]time.Duration{time.Hour, time.Hour, 0}, 15 * time.Second},
		"a slow read":      {[3]time.Duration{10 * time.Second, 10 * time.Second, 10 * time.Second}, 10 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				names, listeners := []string{"s1", "s2", "s3"}, map[string]*bufconn.Listener{}
				for i, name := range names {
					l, s := bufconn.Listen(64<<10), grpc.NewServer()
					forestallpb.RegisterControlPlaneServer(s, slowServer{name: name, delay: tt.delays[i]})
					listeners[name] = l
					go func() { _ = s.Serve(l) }()
					defer s.Stop()
				}
				c, err := client.Dial(client.Config{Addresses: names, TLS: &tls.Config{}, Options: []grpc.DialOption{
					grpc.WithTransportCredentials(insecure.NewCredentials()),
					grpc.WithContextDialer(func(ctx context.Context, name string) (net.Conn, error) { return listeners[name].DialContext(ctx) }),
				}})
				if err != nil {
					t.Fatal(err)
				}
				defer c.Close()
				for range 6 {
					ctx, cancel := context.WithTimeout(t.Context(), tt.within+time.Millisecond)
					r, err := c.GetStatus(ctx, &forestallpb.GetStatusRequest{})
					if cancel(); err != nil || r.GetServer() == "" {
						t.Fatalf("%v, %v", r, err)
					}
				}
			})
		})
	}
}
