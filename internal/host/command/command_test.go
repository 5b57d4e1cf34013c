package command

import "testing"

func TestOutputIsCapped(t *testing.T) {
	c := Output{Most: 4 << 10}
	for range 100 {
		if n, err := c.Write(make([]byte, 1000)); n != 1000 || err != nil {
			t.Fatal(n, err)
		}
	}
	if len(c.Bytes()) != 4<<10 {
		t.Errorf("%d bytes kept", len(c.Bytes()))
	}
}

func TestProgramOutputIsCapped(t *testing.T) {
	out := Output{Most: 4096}
	cmd := New(t.Context(), []string{"head", "-c", "3000000", "/dev/zero"})
	cmd.Stdout, cmd.WaitDelay = &out, 0
	if err := cmd.Run(); err != nil || len(out.Bytes()) != 4096 {
		t.Errorf("kept %d bytes: %v", len(out.Bytes()), err)
	}
}
