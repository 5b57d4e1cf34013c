package pglogin

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

func TestPasswordIsValidatedAndNeverInErrors(t *testing.T) {
	dir := t.TempDir()
	file := func(name, text string) string {
		path := filepath.Join(dir, name)
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}
	for name, c := range map[string]struct {
		login Login
		want  string // empty: refused
	}{
		"a file":             {Login{PasswordFile: file("good", "s3cret\r\n")}, "s3cret"},
		"no file":            {Login{PasswordFile: "/no/such/file"}, ""},
		"an empty file":      {Login{PasswordFile: file("empty", "\n")}, ""},
		"two lines":          {Login{PasswordFile: file("two", "s3cret\ns3cret\n")}, ""},
		"not ASCII":          {Login{PasswordFile: file("utf8", "s3cret\xc3\xa9\n")}, ""},
		"a command":          {Login{PasswordCommand: []string{"/bin/echo", "s3cret"}}, "s3cret"},
		"a failing command":  {Login{PasswordCommand: []string{"/bin/sh", "-c", "echo s3cret; exit 1"}}, ""},
		"no file or command": {Login{}, ""},
	} {
		t.Run(name, func(t *testing.T) {
			var o Opener
			got, err := o.Password(t.Context(), c.login)
			if got != c.want || (err == nil) != (c.want != "") || err != nil && !errors.Is(err, ErrSecret) {
				t.Errorf("%q %v", got, err)
			}
			if err != nil && strings.Contains(err.Error(), "s3cret") {
				t.Errorf("the error contains the password: %v", err)
			}
		})
	}
}

func TestConfigIgnoresPGEnvironmentVariables(t *testing.T) {
	for name, value := range map[string]string{
		"PGHOST": "elsewhere", "PGPASSWORD": "theirs", "PGOPTIONS": "-c work_mem=1", "PGAPPNAME": "theirs", "PGUSER": "theirs",
		"PGDATABASE": "theirs", "PGSSLMODE": "require", "PGCONNECT_TIMEOUT": "77", "PGTARGETSESSIONATTRS": "read-only",
	} {
		t.Setenv(name, value)
	}
	cfg, err := Login{User: "o'brien", Database: "postgres", SSLMode: "disable", Timeout: 2 * time.Second}.Config("forestall")
	if err != nil {
		t.Fatal(err)
	}
	if cfg.Host != "localhost" || cfg.User != "o'brien" || cfg.Database != "postgres" || cfg.Password != "" || cfg.TLSConfig != nil || cfg.ConnectTimeout != 2*time.Second ||
		cfg.ValidateConnect != nil || len(cfg.RuntimeParams) != 3 || cfg.RuntimeParams["client_encoding"] != "UTF8" || cfg.RuntimeParams["application_name"] != "forestall" {
		t.Errorf("%+v", cfg)
	}
}

func TestCommandPasswordIsCachedUntilRejected(t *testing.T) {
	count := filepath.Join(t.TempDir(), "count")
	l := Login{User: "forestall", PasswordCommand: []string{"/bin/sh", "-c", "echo x >> " + count + "; wc -l < " + count}}
	var o Opener
	ask := func(want string) {
		t.Helper()
		if got, err := o.Password(t.Context(), l); strings.TrimSpace(got) != want || err != nil {
			t.Errorf("%q %v, want %s", got, err, want)
		}
	}
	ask("1")
	ask("1")
	o.forget(l)
	ask("2")
}

// The fake server reports that it is starting up, once with and once without TLS.
func TestSSLModePreferUsesOneConnection(t *testing.T) {
	keys := httptest.NewTLSServer(nil)
	defer keys.Close()
	for _, can := range []byte("SN") {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		defer l.Close()
		accepted := make(chan int, 1)
		go func() {
			n := 0
			defer func() { accepted <- n }()
			for {
				c, err := l.Accept()
				if err != nil {
					return
				}
				n++
				io.ReadFull(c, make([]byte, 8))
				c.Write([]byte{can})
				if can == 'S' {
					c = tls.Server(c, keys.TLS)
				}
				c.Read(make([]byte, 1024))
				c.Write(append([]byte{'E', 0, 0, 0, 4 + 7 + 7 + 1}, "SFATAL\x00C57P03\x00\x00"...))
				c.Close()
			}
		}()
		var o Opener
		_, err = o.Open(t.Context(), Login{User: "u", Database: "d", SSLMode: "prefer", PasswordCommand: []string{"/bin/echo", "x"}}, l.Addr().String(), "test", nil)
		if Code(err) != "57P03" {
			t.Errorf("%c: %v", can, err)
		}
		l.Close()
		if n := <-accepted; n != 1 {
			t.Errorf("%c: %d connections", can, n)
		}
	}
}

func TestPasswordCommandOutlivesTheCallersDeadline(t *testing.T) {
	runs := filepath.Join(t.TempDir(), "runs")
	l := Login{User: "forestall", PasswordCommand: []string{"/bin/sh", "-c", `echo >> "$0"; sleep 0.2; wc -l < "$0"`, runs}}
	var o Opener
	impatient := func() (string, error) {
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Millisecond)
		defer cancel()
		return o.Password(ctx, l)
	}
	word, err := impatient()
	for try := 0; errors.Is(err, ErrSecret) && try < 2000; try++ {
		word, err = impatient()
	}
	if word != "1" || err != nil {
		t.Fatalf("got %q, %v; want the output of the first run", word, err)
	}

	o.passwords[key(l)] = secret{word, time.Now().Add(-passwordCacheTTL)}
	if word, err := impatient(); word != "1" || err != nil {
		t.Errorf("during a refresh: got %q, %v; want the cached password", word, err)
	}
	o.forget(l)
	if word, err := o.Password(t.Context(), l); word == "1" || err != nil {
		t.Errorf("after a refresh: got %q, %v; want a new password", word, err)
	}
}
