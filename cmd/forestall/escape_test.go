package main

import (
	"strings"
	"testing"
)

func TestTableCellCannotImitateLinesOrControlTerminal(t *testing.T) {
	var out strings.Builder
	table(&out, "", [][]string{{"größer\n\x1b[2K\u202e"}})
	if want := `größer\n\x1b[2K\u202e` + "\n"; out.String() != want {
		t.Errorf("got %q, want %q", out.String(), want)
	}
}
