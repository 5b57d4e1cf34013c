package power

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func write(t *testing.T, content string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(path, []byte(content), 0o700); err != nil {
		t.Fatal(err)
	}
	return path
}

func TestPowerOffIsConfirmedByStatus(t *testing.T) {
	status := write(t, "on")
	d := Device{Agent: "fence_dummy", OptionFiles: map[string]string{"status_file": write(t, status+"\r\n")}, Timeout: time.Minute}
	if off, err := d.isOff(t.Context()); off || err != nil {
		t.Fatalf("before: off %v, %v", off, err)
	}
	if err := d.switchTo(t.Context(), "off"); err != nil {
		t.Fatal(err)
	}
	if got, _ := os.ReadFile(status); string(got) != "off" {
		t.Errorf("the device is %q", got)
	}
}

func TestFenceAgentFailureDoesNotConfirmPowerOff(t *testing.T) {
	for want, d := range map[string]Device{
		"install the fence-agents package": {Agent: "fence_missing"},
		"does not support":                 {Agent: "fence_dummy", Options: map[string]string{"status_file": write(t, "off")}, OptionFiles: map[string]string{"pasword": write(t, "s3cret")}},
		"exactly one line":                 {Agent: "fence_dummy", OptionFiles: map[string]string{"password": write(t, "a\naction=on\n")}},
		"is not powered off":               {Agent: write(t, "#!/bin/sh\nexit 0\n")},
		"must also print":                  {Agent: write(t, "#!/bin/sh\ngrep -q action=off || exit 2\n")},
		"exit status 2":                    {Agent: write(t, "#!/bin/sh\nif then\n")},
	} {
		d.Timeout = time.Minute
		synctest.Test(t, func(t *testing.T) {
			if err := d.switchTo(t.Context(), "off"); err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "s3cret") {
				t.Errorf("got %v, want %q", err, want)
			}
		})
	}
}

// fakeEC2 replaces the AWS library of fence_aws. It has one instance, i-1, in the state $STATE.
const fakeEC2 = `import os, types
def set_stream_logger(*args): pass
def select(Filters):
    instance = types.SimpleNamespace(id="i-1", state={"Name": os.environ["STATE"]})
    fields = {"instance-id": instance.id, "instance-state-name": instance.state["Name"]}
    return [instance] if all(fields[f["Name"]] in f["Values"] for f in Filters) else []
def resource(*args, **options): return types.SimpleNamespace(instances=types.SimpleNamespace(filter=select))
`

func TestTerminatedEC2InstanceIsOff(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	if err := errors.Join(os.WriteFile(dir+"/boto3.py", []byte(fakeEC2), 0o600), os.WriteFile(dir+"/requests.py", []byte("HTTPError = None"), 0o600),
		os.MkdirAll(dir+"/botocore", 0o700), os.WriteFile(dir+"/botocore/__init__.py", nil, 0o600),
		os.WriteFile(dir+"/botocore/exceptions.py", []byte("class ClientError(Exception): pass\nConnectionError = EndpointConnectionError = NoRegionError = ClientError"), 0o600)); err != nil {
		t.Fatal(err)
	}
	for _, tt := range []struct {
		plug, state string
		off, fails  bool
	}{
		{"i-1", "running", false, false},
		{"i-1", "terminated", true, false},
		{"i-1", "shutting-down", false, true},
		{"i-2", "terminated", false, true}, // a wrong ID or region proves nothing
	} {
		d := Device{Agent: "fence_aws", Options: map[string]string{"plug": tt.plug, "region": "test"}, Timeout: time.Minute}
		program, err := d.program()
		if err != nil {
			t.Fatal(err)
		}
		d.execute = func(ctx context.Context, input string) (string, error) {
			cmd := exec.CommandContext(ctx, program)
			cmd.Stdin, cmd.Env = strings.NewReader(input), []string{"PYTHONPATH=" + dir, "STATE=" + tt.state}
			out, err := cmd.CombinedOutput()
			return string(out), err
		}
		if off, err := d.query(t.Context()); off != tt.off || (err != nil) != tt.fails {
			t.Errorf("%s while i-1 is %s: off %t, %v", tt.plug, tt.state, off, err)
		}
	}
}
