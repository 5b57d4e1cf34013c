package forestall

import "testing"

func TestHideOutput(t *testing.T) {
	for message, want := range map[string]string{
		"exited; stderr: " + QuoteOutput("bad ⟧ key\nhunter2") + "; restart it": "exited; stderr: [output hidden]; restart it",
		"server log: " + QuoteOutput("hunter2") + ": timeout":                   "server log: [output hidden]: timeout",
		Abridge("body: "+QuoteOutput("hunter2"), 10) + "; restart it":           "body: [output hidden]; restart it",
		"cut: ⟦hunter": "cut: [output hidden]",
		`exited; stdout: "a \" hunter2"; stderr: "hunter2"; restart it`: "exited; stdout: [output hidden]; stderr: [output hidden]; restart it",
		`exited; stderr: "hunter`:                 "exited; stderr: [output hidden]",
		"not running; server log: FATAL: hunter2": "not running; server log: [output hidden]",
		`probe a: "x" differs`:                    `probe a: "x" differs`,
	} {
		if got := HideOutput(message); got != want || HideOutput(got) != got {
			t.Errorf("%q: got %q, want %q", message, got, want)
		}
	}
}
