package main

import (
	"bytes"
	"context"
	"crypto/tls"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/forestall/forestall/api/client"
	"github.com/forestall/forestall/api/convert"
	pb "github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/cmd/forestall/internal/cli"
)

// moveScript answers the calls about environment moves with the given states in turn, and records the requests.
type moveScript struct {
	states   []*pb.EnvironmentMove
	requests []proto.Message
}

func (s *moveScript) respond(_ context.Context, _ string, req, resp any, _ *grpc.ClientConn, _ grpc.UnaryInvoker, _ ...grpc.CallOption) error {
	m := proto.CloneOf(s.states[min(len(s.requests), len(s.states)-1)])
	s.requests = append(s.requests, req.(proto.Message))
	switch r := resp.(type) {
	case *pb.StartEnvironmentMoveResponse:
		r.Move = m
	case *pb.GetEnvironmentMoveResponse:
		r.Move = m
	case *pb.CancelEnvironmentMoveResponse:
		r.Move = m
	}
	return nil
}

func (s *moveScript) run(ctx context.Context, answer, line string) result {
	var out, errs bytes.Buffer
	code := run(ctx, cli.System{
		In: strings.NewReader(answer), Out: &out, Err: &errs, Getenv: func(string) string { return "" }, Interactive: answer != "",
		Dial: func(client.Context, func(string, error)) (*client.Client, error) {
			return client.Dial(client.Config{Addresses: []string{"unused"}, TLS: &tls.Config{MinVersion: tls.VersionTLS13}, Options: []grpc.DialOption{grpc.WithChainUnaryInterceptor(s.respond)}})
		},
	}, append([]string{"environment"}, strings.Fields(line)...))
	return result{code, out.String(), errs.String()}
}

func TestEnvironmentMoveCommands(t *testing.T) {
	began := time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)
	move := func(state string, groups ...*pb.GroupMove) *pb.EnvironmentMove {
		return &pb.EnvironmentMove{Id: "failover-1", Environment: "east", Kind: "failover", State: state, RequestedBy: "ada", Reason: "rehearsal", StartedAt: convert.Time(began), Groups: groups}
	}
	pending := &pb.GroupMove{Group: "db", State: "pending", Method: "switchover", Detail: "switch over from db-1 to db-2"}
	moving := &pb.GroupMove{Group: "db", State: "moving", Detail: "step drain"}
	moved := &pb.GroupMove{Group: "db", State: "moved", Method: "failover", From: "east", To: "west", Downtime: durationpb.New(4200 * time.Millisecond), DataLoss: "lost", LostBytes: 2 << 20}
	blocked := &pb.GroupMove{Group: "vm", State: "blocked", Down: true, Downtime: durationpb.New(time.Minute), Detail: "repeat with --powered-off"}
	partial := move("succeeded")
	partial.Warnings = []string{"cross-site groups are not included"}
	type states = []*pb.EnvironmentMove
	for name, tc := range map[string]struct {
		line, answer string
		states       states
		code, calls  int
		output       []string
	}{
		"report":      {"failover east -y", "", states{move("running", pending), move("running", moving), move("succeeded", moved)}, cli.ExitOK, 3, []string{"db: moving: step drain", "1 of 1 moved", "4.2s", "at least 2MiB"}},
		"blocked":     {"failover east -y", "", states{move("running"), move("incomplete", moved, blocked)}, cli.ExitRefused, 2, []string{"1m, still down", "--powered-off", "1 of 2 groups cannot move"}},
		"dry run":     {"failback east --dry-run", "", states{move("planned", pending, blocked)}, cli.ExitRefused, 1, []string{"nothing was started", "1 of 2 can move"}},
		"declined":    {"failover east", "n\n", states{move("planned", pending)}, cli.ExitFailed, 1, []string{"switch over from db-1 to db-2", "not confirmed"}},
		"no terminal": {"failover east", "", nil, cli.ExitUsage, 0, []string{"--yes"}},
		"detached":    {"failover east -y --detach", "", states{move("running", pending, blocked)}, cli.ExitOK, 1, []string{"running"}},
		"local only":  {"failover east -y", "", states{move("running"), partial}, cli.ExitFailed, 2, []string{"cross-site groups are not included"}},
		"timeout":     {"report east --watch --timeout 30ms", "", states{move("running", moving)}, cli.ExitRunning, 1, []string{"to cancel: forestall environment cancel east"}},
		"json":        {"report east -o json", "", states{move("incomplete", moved)}, cli.ExitOK, 1, []string{`"downtime": "4.200s"`, `"data_loss": "lost"`}},
		"cancel":      {"cancel east", "", states{move("cancelling"), move("cancelling", moving), move("cancelled")}, cli.ExitOK, 3, []string{"cancelled"}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := &moveScript{states: tc.states}
				r := s.run(t.Context(), tc.answer, tc.line)
				if r.code != tc.code || len(s.requests) != tc.calls {
					t.Errorf("exit code %d after %d calls, want %d after %d:\n%s%s", r.code, len(s.requests), tc.code, tc.calls, r.out, r.err)
				}
				for _, want := range tc.output {
					if !strings.Contains(r.out+r.err, want) {
						t.Errorf("missing %q in:\n%s%s", want, r.out, r.err)
					}
				}
			})
		})
	}
}

func TestEnvironmentFailoverStartsOnlyAfterConfirmation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &moveScript{states: []*pb.EnvironmentMove{{State: "planned"}, {State: "running"}}}
		s.run(t.Context(), "y\n", "failover east --to west --accept-data-loss --powered-off e1,e2 --reason fire --detach")
		for i, dry := range []bool{true, false} {
			got := s.requests[i].(*pb.StartEnvironmentMoveRequest)
			want := &pb.StartEnvironmentMoveRequest{
				Environment: "east", Kind: "failover", To: "west", AcceptDataLoss: true, PoweredOff: []string{"e1", "e2"}, Reason: "fire", ValidateOnly: dry, RequestId: got.GetRequestId(),
			}
			if !proto.Equal(got, want) || got.GetRequestId() == "" {
				t.Errorf("request %d: %v, want %v", i, got, want)
			}
		}
	})
}
