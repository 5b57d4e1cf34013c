package client

import (
	"context"
	"slices"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"

	"github.com/forestall/forestall/api/convert"
	"github.com/forestall/forestall/internal/backoff"
)

// hedgeAfter is far longer than a read takes, and leaves the CLI time for several servers.
const hedgeAfter = 3 * time.Second

// hedging sends a read to the next server each time it has had no response for hedgeAfter. The first
// success wins, so a slow read is not started over. An error counts only from the first server.
func hedging(servers int) grpc.UnaryClientInterceptor {
	return func(ctx context.Context, method string, req, reply any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption) error {
		out, ok := reply.(proto.Message)
		if !ok || servers < 2 || !isRead(method) || slices.ContainsFunc(opts, receivesResult) {
			return invoke(ctx, method, req, reply, cc, opts...)
		}
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		limit := 2 * servers // the rotation starts again when a connection opens or ends
		first, hedged := make(chan error, 1), make(chan proto.Message, limit)
		tick, kind := time.NewTicker(hedgeAfter), out.ProtoReflect().Type()
		defer tick.Stop()
		go func() { first <- invoke(ctx, method, req, reply, cc, slices.Clip(opts)...) }()
		for sent := 1; ; {
			select {
			case err := <-first:
				return err
			case won := <-hedged:
				cancel()
				<-first // it may still write to reply
				proto.Reset(out)
				proto.Merge(out, won)
				return nil
			case <-tick.C:
				if sent++; sent == limit {
					tick.Stop()
				}
				go func() {
					if other := kind.New().Interface(); invoke(ctx, method, req, other, cc, slices.Clip(opts)...) == nil {
						hedged <- other
					}
				}()
			}
		}
	}
}

// preferringLeader repeats a read to which a server has responded without a leader. It keeps that
// response unless another server has a leader.
func preferringLeader(servers int) grpc.UnaryClientInterceptor {
	return func(ctx context.Context, method string, req, reply any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption) error {
		out, ok := reply.(proto.Message)
		if !ok || servers < 2 || !isRead(method) || slices.ContainsFunc(opts, receivesResult) {
			return invoke(ctx, method, req, reply, cc, opts...)
		}
		call := func(reply any) (leaderless bool, err error) {
			var trailer metadata.MD
			err = invoke(ctx, method, req, reply, cc, append(slices.Clip(opts), grpc.Trailer(&trailer))...)
			return len(trailer.Get(convert.LeaderlessTrailer)) > 0, err
		}
		leaderless, err := call(reply)
		for try, began := 1, time.Now(); leaderless && err == nil && try < 2*servers && time.Since(began) < hedgeAfter; try++ {
			other := out.ProtoReflect().New().Interface()
			if !backoff.Sleep(ctx, 20*time.Millisecond) { // the other connections may still be opening
				break
			}
			if still, failed := call(other); !still && failed == nil {
				proto.Reset(out)
				proto.Merge(out, other)
				break
			}
		}
		return err
	}
}

// receivesResult reports whether a call writes to the option, so that two calls cannot share it.
func receivesResult(o grpc.CallOption) bool {
	switch o.(type) {
	case grpc.HeaderCallOption, grpc.TrailerCallOption, grpc.PeerCallOption:
		return true
	}
	return false
}
