package main

import (
	"testing"
	"testing/synctest"
)

func TestShorteningPauseRequiresConfirmation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := shop(t)
		pause := func(stdin string, interactive bool, more ...string) result {
			return runCLI(t.Context(), s, admin, stdin, interactive, append([]string{"pause", "on", "group", "shop", "--reason", "again"}, more...)...)
		}
		pause("", false, "--for", "1h").expect(t, 0)
		pause("", false, "--for", "2h").expect(t, 0, "replaces pause by ada until 2000-01-01T01:00:00Z: again\n")
		pause("", false, "--for", "1h", "--dry-run").expect(t, 0, "would replace pause by ada until 2000-01-01T02:00:00Z")
		pause("n\n", true, "--for", "1h").expect(t, 1, "make the pause of group shop end earlier, in 1h? [y/N]")
		pause("", false, "--for", "1h").expect(t, 2, "add --yes")
		pause("", false).expect(t, 0, "replaces pause") // no expiry is later than any other, so there is no prompt
		pause("y\n", true, "--for", "3h").expect(t, 0, "until disabled", "? [y/N]")
		if n := len(s.Writes()); n != 5 {
			t.Errorf("%d writes", n)
		}
	})
}
