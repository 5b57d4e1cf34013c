package postgres

import (
	"errors"
	"fmt"
	"os/user"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers/internal/prereq"
	"github.com/forestall/forestall/drivers/owned"
)

// defaultHBA is the default of postgres.hba. It does not apply to servers whose rules
// come from an adopted primary.
var defaultHBA = forestall.GroupSpec{Driver: "postgres", Postgres: &forestall.PostgresSpec{}}.WithDefaults().Postgres.HBA

// agentRules returns the lines of pg_hba.conf and pg_ident.conf that admit Forestall's
// role. They require TLS if postgres.sslmode does, or if the operator's rules do for
// every remote client.
func agentRules(spec *forestall.PostgresSpec, a owned.Account, operator string) (hba, ident string, err error) {
	self, err := user.Current()
	if err != nil {
		return "", "", err
	}
	host := "hostssl"
	if spec.SSLMode == "disable" || spec.SSLMode == "prefer" && spec.TLS != forestall.TLSIssued && !requiresTLS(parseHBA(operator)) {
		host = "host"
	}
	hba = fmt.Sprintf("local all %[1]s peer map=forestall\nlocal replication %[1]s peer map=forestall\n%[2]s replication %[1]s all scram-sha-256\n%[2]s all %[1]s all scram-sha-256\n", spec.User, host)
	return hba, fmt.Sprintf("forestall \"%s\" %[3]s\nforestall \"%[2]s\" %[3]s\n", self.Username, a.Name, spec.User), nil
}

// accessBlocks returns the edits that put Forestall's block at the top of an
// operator's pg_hba.conf and pg_ident.conf, or remove it.
func (f serverFiles) accessBlocks(spec *forestall.PostgresSpec, a owned.Account, remove bool) ([]change, error) {
	var hba, ident accessFile
	err := prereq.AsAccount(a, func() error { return errors.Join(hba.read(f.hba), ident.read(f.ident)) })
	if err != nil {
		return nil, err
	}
	var hbaBlock, identBlock string
	if !remove {
		if hbaBlock, identBlock, err = agentRules(spec, a, hba.shared); err != nil {
			return nil, err
		}
		if !slices.Equal(spec.HBA, defaultHBA) {
			hbaBlock += strings.Join(spec.HBA, "\n") + "\n"
		}
	}
	return []change{{f.hba, hba.text, withBlock(hba.text, hbaBlock)}, {f.ident, ident.text, withBlock(ident.text, identBlock)}}, nil
}

// admitAgent brings Forestall's block in the operator's access files up to date.
func (f serverFiles) admitAgent(spec *forestall.PostgresSpec, a owned.Account) error {
	changes, err := f.accessBlocks(spec, a, false)
	if err != nil {
		return err
	}
	return f.apply(a, false, changes...)
}

// accessFile is a pg_hba.conf or pg_ident.conf.
type accessFile struct {
	path, text string
	// shared holds the operator's rules that are copied to the group's other servers, with
	// included files and @file lists expanded. local holds the rules that end in localMark and
	// stay on this host.
	shared, local string
	files         []string // every file that was read
	broken        error    // why an included file could not be read
}

// accessToken matches a comment, or a word with any quoted parts.
var accessToken = regexp.MustCompile(`#.*|(?:"[^"]*"|[^\s,"#])+`)

func (f *accessFile) read(path string) (err error) {
	f.path = path
	if f.text, err = readNested(path, 0); err == nil {
		f.broken = f.expand(path, 0)
	}
	return err
}

func (f *accessFile) expand(path string, depth int) error {
	text, err := readNested(path, depth)
	f.files = append(f.files, path)
	for line := range strings.Lines(strings.ReplaceAll(withBlock(text, ""), "\\\n", "")) {
		if w := accessWords(line); len(w) == 2 && isInclude(w[0]) {
			files, listErr := includedFiles(path, w[0], strings.Trim(w[1], `"`))
			for _, file := range files {
				listErr = errors.Join(listErr, f.expand(file, depth+1))
			}
			if listErr != nil {
				return listErr
			}
			continue
		}
		if line, err = f.expandLists(path, strings.TrimSuffix(line, "\n")+"\n", depth); err != nil {
			return err
		}
		if markedLocal(line) {
			f.local += line
		} else {
			f.shared += line
		}
	}
	return err
}

// expandLists replaces each @file in text with the names in that file.
func (f *accessFile) expandLists(from, text string, depth int) (out string, err error) {
	out = accessToken.ReplaceAllStringFunc(text, func(word string) string {
		if len(word) < 2 || word[0] != '@' || err != nil {
			return word
		}
		path := inDir(filepath.Dir(from), word[1:])
		f.files = append(f.files, path)
		var names string
		if names, err = readNested(path, depth+1); err == nil {
			names, err = f.expandLists(path, names, depth+1)
		}
		return strings.Join(accessWords(names), ",")
	})
	return out, err
}

// replace returns the edit that replaces the shared rules in f with the given ones, or nil if
// they are equal. Forestall's block and the host's local rules stay at the top of the file.
func (f accessFile) replace(shared string) []change {
	if slices.Equal(accessRules(f.shared), accessRules(shared)) {
		return nil
	}
	_, rest, _ := strings.Cut(f.text, blockBegin)
	block, _, _ := strings.Cut(rest, blockEnd)
	return []change{{f.path, f.text, withBlock(f.local+shared, block)}}
}

func accessWords(text string) []string {
	return slices.DeleteFunc(accessToken.FindAllString(text, -1), func(w string) bool { return w[0] == '#' })
}

// accessField matches a comment, or a field that may be a comma-separated list.
var accessField = regexp.MustCompile(`#.*|(?:"[^"]*"|,[ \t]*|[^\s"#])+`)

func accessFields(line string) []string {
	return slices.DeleteFunc(accessField.FindAllString(line, -1), func(w string) bool { return w[0] == '#' })
}

// accessRules returns the rules in text without comments and extra white space.
func accessRules(text string) (rules []string) {
	for line := range strings.Lines(text) {
		if fields := accessFields(line); len(fields) > 0 {
			rules = append(rules, strings.Join(fields, " "))
		}
	}
	return rules
}

// parseHBA returns the rules for TCP connections in the text of a pg_hba.conf.
func parseHBA(text string) (rules []HBARule) {
	for line := range strings.Lines(text) {
		w := accessFields(line)
		if len(w) < 5 || !strings.HasPrefix(w[0], "host") {
			continue
		}
		address, _, _ := strings.Cut(w[3], "/")
		method := w[4]
		if len(w) > 5 && strings.ContainsAny(method, ".:") { // a separate netmask
			method = w[5]
		}
		rules = append(rules, HBARule{Type: w[0], Databases: accessWords(w[1]), Users: accessWords(w[2]), Address: address, Method: method})
	}
	return rules
}

// admitsRemoteClients reports whether r admits SQL sessions from other hosts.
func (r HBARule) admitsRemoteClients() bool {
	return strings.HasPrefix(r.Type, "host") && r.Method != "reject" && !loopback(r.Address) && !slices.Equal(r.Databases, []string{"replication"})
}

// requiresTLS reports whether rules admit clients from other hosts only over TLS.
func requiresTLS(rules []HBARule) bool {
	return slices.ContainsFunc(rules, func(r HBARule) bool { return r.Type == "hostssl" }) &&
		!slices.ContainsFunc(rules, func(r HBARule) bool { return r.admitsRemoteClients() && r.Type != "hostssl" })
}
