package archtest

import (
	"fmt"
	"go/ast"
	"go/token"
	"go/types"
	"maps"
	"path"
	"regexp"
	"strings"
	"testing"
)

// readsProse lists the files that may match on text that is written for people, and why. None
// of them lets a user's text decide what happens to a group.
var readsProse = map[string]string{
	"server/fsm/reasoncodes.go":           "logs below feature version 7 have no reason codes",
	"server/internal/facts/migrations.go": "a rollback stores no code; the operator's own text never comes first",

	"api/client/client.go":         "the reason of a gRPC status is a code",
	"routing/proxy/relay.go":       "these reasons are metric labels",
	"routing/proxy/session.go":     "these reasons are metric labels",
	"routing/proxy/relay_meter.go": "these reasons are metric labels",

	"internal/net/promapi/promapi.go":        "the warnings of Prometheus have no codes",
	"internal/db/dbstats/postgres_losses.go": "the log of PostgreSQL",
	"drivers/postgres/start.go":              "the log of PostgreSQL",
	"internal/net/snmp/client.go":            "an error of gosnmp without a type",
	"routing/proxy/http2_backend.go":         "net/http does not export the errors that follow a GOAWAY",
	"server/consensus/disk.go":               "bbolt and the Raft transport do not wrap errors",
	"server/consensus/hclog.go":              "sets the level of the Raft library's log messages",
	"server/consensus/votes.go":              "no Raft store exports its error",
	"internal/db/pglogin/pglogin.go":         "two errors of pgx have no type",
	"internal/db/mysqllogin/mysqllogin.go":   "an error of crypto/rsa without a type",
	"server/internal/receiver/mail.go":       "an error of go-mail without a type",
	"server/internal/federation/join.go":     "gRPC does not wrap errors of the TLS handshake",

	"api/forestall/output.go":                   "finds the marks around quoted output",
	"cmd/forestall/internal/apply/wait.go":      "a driver's error names its field; this only ends the command's wait",
	"cmd/forestall/internal/cli/errors.go":      "selects a hint",
	"internal/install/diagnose/local.go":        "shows an error in two columns",
	"internal/problem/message.go":               "shortens a driver's message for a headline",
	"internal/spec/conf/values.go":              "selects a hint",
	"cmd/forestall/analysis/simulator/world.go": "counts rejections for its coverage report",
}

func TestNoLogicReadsProse(t *testing.T) {
	unused := maps.Clone(readsProse)
	for _, p := range list(t, "-e", "./...") {
		pkg := relative(p.ImportPath)
		if matchesAny("test/... bench/... sim/... jepsen-style-tests/... internal/testkit/... internal/testkit/conformance", pkg) {
			continue // they check messages
		}
		fset := token.NewFileSet()
		for i, file := range parse(t, fset, p) {
			name := path.Join(pkg, p.GoFiles[i])
			for _, fault := range proseMatches(fset, file) {
				if delete(unused, name); readsProse[name] == "" {
					t.Error(fault)
				}
			}
		}
	}
	for name := range unused {
		t.Errorf("%s no longer matches on prose; remove it from readsProse", name)
	}
}

func TestProseCheckDetectsViolations(t *testing.T) {
	for _, c := range []struct{ src, want string }{
		{`strings.HasPrefix(op.Reason, "withdrawn: ")`, "op.Reason"},
		{`strings.Contains(strings.ToLower(step.GetMessage()), other)`, "GetMessage"},
		{`strings.Contains(err.Error(), "revoked")`, "err.Error"},
		{`pattern.MatchString(reason)`, "reason"},
		{`"stopped" == seen.Why`, "seen.Why"},
		{`func() { switch op.Error { case "lost": } }`, "op.Error"},
		{`op.Reason == ""`, ""},
		{`a.Message != b.Message`, ""},
		{`strings.HasPrefix(why[0].Signal, "disk.")`, ""},
	} {
		fset := token.NewFileSet()
		expect(t, proseMatches(fset, source(t, fset, "package p; var _ = "+c.src)), c.want)
	}
}

var (
	proseName = regexp.MustCompile(`(?i)(reason|message|why|warning|lifts|^remedy|error|^msg)$`)
	matcher   = regexp.MustCompile(`^(Contains|Has(Pre|Suf)fix|Cut(Prefix|Suffix)?|(Last)?Index|EqualFold|MatchString|FindString\w*)$`)
)

// isProse reports whether e is named like a reason, a message or the text of an error.
func isProse(e ast.Expr) bool {
	switch e := e.(type) {
	case *ast.Ident:
		return proseName.MatchString(e.Name) && e.Name != "remedy"
	case *ast.SelectorExpr:
		return isProse(e.Sel)
	case *ast.CallExpr:
		return len(e.Args) == 0 && isProse(e.Fun) || len(e.Args) > 0 && strings.HasPrefix(types.ExprString(e.Fun), "strings.T") && isProse(e.Args[0])
	}
	return false
}

// proseMatches returns the places in file that search prose, or compare it with a fixed text.
func proseMatches(fset *token.FileSet, file *ast.File) (faults []string) {
	report := func(e ast.Expr) {
		faults = append(faults, fmt.Sprintf("%s: matches on the text of %s; use a code, a field or errors.Is", fset.Position(e.Pos()), types.ExprString(e)))
	}
	for n := range ast.Preorder(file) {
		switch n := n.(type) {
		case *ast.CallExpr:
			f, ok := n.Fun.(*ast.SelectorExpr)
			if ok && matcher.MatchString(f.Sel.Name) && len(n.Args) > 0 && isProse(n.Args[0]) && types.ExprString(f.X) != "slices" {
				report(n.Args[0])
			}
		case *ast.BinaryExpr:
			if n.Op != token.EQL && n.Op != token.NEQ {
				continue
			}
			if isProse(n.X) && isFixedText(n.Y) {
				report(n.X)
			} else if isProse(n.Y) && isFixedText(n.X) {
				report(n.Y)
			}
		case *ast.SwitchStmt:
			if isProse(n.Tag) {
				report(n.Tag)
			}
		}
	}
	return faults
}

func isFixedText(e ast.Expr) bool {
	s, ok := e.(*ast.BasicLit)
	return ok && s.Kind == token.STRING && s.Value != `""`
}
