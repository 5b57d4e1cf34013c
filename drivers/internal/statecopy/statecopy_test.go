package statecopy

import (
	"os"
	"path/filepath"
	"testing"
)

// site is a VM's directory on shared storage, and its TPM state file on the hosts a, b and c.
type site struct {
	*testing.T
	dir   Dir
	files map[string]File
}

func newSite(t *testing.T) site {
	s := site{t, Dir(filepath.Join(t.TempDir(), "copy")), map[string]File{}}
	for _, host := range []string{"a", "b", "c"} {
		s.files[host] = File{"TPM", filepath.Join(t.TempDir(), "state")}
	}
	return s
}

func (s site) must(err error) {
	s.Helper()
	if err != nil {
		s.Fatal(err)
	}
}

func (s site) latest() Copy {
	c, err := s.dir.Latest()
	s.must(err)
	return c
}

func (s site) write(host, content string) {
	s.must(os.WriteFile(s.files[host].Path, []byte(content), 0o600))
}

func (s site) save(host, content string) {
	s.write(host, content)
	s.must(s.saveTo(s.dir, s.latest(), host))
}

func (s site) saveTo(dir Dir, last Copy, host string) error {
	return dir.Save(last, Copy{Owner: Owner{Host: host}}, []File{s.files[host]})
}

func (s site) expectAfterFailover(host, want string) {
	s.Helper()
	if c := s.latest(); c.Supersedes(s.files[host]) {
		s.must(c.Restore(s.files[host]))
	}
	if got, err := os.ReadFile(s.files[host].Path); string(got) != want {
		s.Errorf("%s has %q, %v; want %q", host, got, err, want)
	}
}

func TestFailoverUsesNewestState(t *testing.T) {
	for name, run := range map[string]func(site){
		"a former host has older state": func(s site) {
			s.expectAfterFailover("b", "old")
			s.save("b", "new")
			s.expectAfterFailover("a", "new")
		},
		"a failed migration left an empty state": func(s site) {
			s.write("b", "empty")
			s.expectAfterFailover("b", "old")
		},
		"the last host has unsaved changes": func(s site) {
			s.write("a", "new")
			s.expectAfterFailover("b", "old") // and fails to boot
			s.expectAfterFailover("a", "new")
		},
		"the file is itself shared": func(s site) {
			s.files["b"] = s.files["a"]
			s.write("a", "new")
			s.expectAfterFailover("b", "new")
		},
		"the file is a link to a shared one": func(s site) {
			s.must(os.Symlink(s.files["a"].Path, s.files["b"].Path))
			s.write("a", "new")
			s.expectAfterFailover("b", "new")
		},
		"the last host could not write the copy": func(s site) {
			s.write("b", "new")
			if s.saveTo(s.dir+"/missing/copy", s.latest(), "b") == nil {
				s.Fatal("the save succeeded")
			}
			s.expectAfterFailover("b", "new")
			s.save("c", "newest")
			s.expectAfterFailover("b", "newest")
		},
		"a former host's write is delayed": func(s site) {
			last := s.latest()
			s.save("b", "new")
			s.must(s.saveTo(s.dir, last, "a"))
			s.expectAfterFailover("c", "new")
		},
		"the newest copy is damaged": func(s site) {
			s.save("b", "new")
			s.must(os.Truncate(s.dir.file(2), 20))
			s.expectAfterFailover("b", "new")
			s.expectAfterFailover("c", "old")
		},
		"the file becomes unreadable": func(s site) {
			s.must(os.Remove(s.files["a"].Path))
			if s.saveTo(s.dir, s.latest(), "a") == nil {
				s.Fatal("the save succeeded")
			}
			s.expectAfterFailover("b", "old")
		},
		"old generations are deleted": func(s site) {
			for _, host := range "bcabcabcab" {
				s.save(string(host), string(host))
			}
			s.expectAfterFailover("a", "b")
			if all, _ := s.dir.generations(); len(all) != keep {
				s.Errorf("the generations are %v", all)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := newSite(t)
			s.save("a", "old")
			run(s)
		})
	}
}
