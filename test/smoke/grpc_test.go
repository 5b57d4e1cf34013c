//go:build smoke

package smoke

import (
	"errors"
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/forestall/forestall/internal/localcluster"
)

// callDuring runs cmd while grpc-go and grpc-js each call address over one channel. It returns the
// command's output, and each client's numbers of successful and of failed calls.
func callDuring(t *testing.T, script, address string, cmd *exec.Cmd) (out []byte, ok, failed [2]int) {
	var counts strings.Builder
	node := exec.CommandContext(t.Context(), "node", script, "call", address)
	node.Stdout, node.Stderr = &counts, t.Output()
	input, err1 := node.StdinPipe()
	channel, err2 := grpc.NewClient(address, grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err := errors.Join(err1, err2, node.Start()); err != nil {
		t.Fatal(err)
	}
	done := make(chan []byte, 1)
	go func() {
		text, err := cmd.CombinedOutput()
		done <- fmt.Append(text, err)
	}()
	for tick := time.Tick(100 * time.Millisecond); len(done) == 0; <-tick {
		if channel.Invoke(t.Context(), "/stock.Stock/Get", new(emptypb.Empty), new(emptypb.Empty)) == nil {
			ok[0]++
		} else {
			failed[0]++
		}
	}
	stopped := errors.Join(channel.Close(), input.Close(), node.Wait())
	if _, err := fmt.Sscan(counts.String(), &ok[1], &failed[1]); err != nil || stopped != nil {
		t.Fatal(err, stopped)
	}
	out = <-done
	t.Logf("%s\nsuccessful calls: %v; failed: %v", out, ok, failed)
	return out, ok, failed
}

func TestGRPCReleaseIsJudgedByItsCalls(t *testing.T) {
	t.Parallel()
	script, err := filepath.Abs("testdata/grpc-js/stock.js")
	if err != nil {
		t.Fatal(err)
	}
	c, listen := up(t, localcluster.Config{Agents: map[string]string{"e1": "east", "e2": "east"}}), port(t)
	apply := c.Command("forestall", "group", "apply", "-f", "-", "--wait", "--timeout", "2m")
	apply.Stdin = strings.NewReader(fmt.Sprintf(`schema: forestall.group/v1
id: stock
kind: service
driver: process
writer_policy: multi
home: east
process: {command: [node, %q, serve, "${address}", "${artifact}"], artifact: first}
probes: [{name: rpc, type: grpc}]
listen: {address: %q, nodes: [e1]}
policy: {autonomy: auto, prediction: off}
`, script, listen))
	must(t, apply)
	rollout := func(release string, flags ...string) *exec.Cmd {
		return c.Command("forestall", append([]string{"rollout", "start", "stock", "--yes", "--timeout", "3m", "--artifact", release}, flags...)...)
	}

	bad := rollout("bad", "--steps", "25,100")
	if out, _, _ := callDuring(t, script, listen, bad); bad.ProcessState.Success() || !strings.Contains(string(out), "at 25 %: fail") {
		t.Fatal("the faulty release was not rolled back at its first step")
	}
	for _, cmd := range []*exec.Cmd{
		rollout("good", "--steps", "25,100", "--soak", "3s"),
		c.Command("forestall", "group", "scale", "stock", "2", "--yes"),
		c.Command("forestall", "group", "scale", "stock", "1", "--yes"),
	} {
		if _, ok, failed := callDuring(t, script, listen, cmd); !cmd.ProcessState.Success() || failed != [2]int{} || ok[0] == 0 {
			t.Fatalf("%v failed, or failed calls", cmd.Args[1:])
		}
	}
	if out := must(t, c.Command("forestall", "group", "describe", "stock")); !strings.Contains(out, "served: ") {
		t.Errorf("no request rate in:\n%s", out)
	}
}
