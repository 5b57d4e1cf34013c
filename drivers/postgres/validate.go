package postgres

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers/owned"
)

var errInvalidConfig = errors.New("the configuration is invalid, so the previous one stays in effect")

// startRejected matches a postmaster's reason not to start. It reports conflicting connection limits without a severity.
var startRejected = regexp.MustCompile(`FATAL|(?m:^postgres: .*max_connections)`)

// tlsFileSettings name the files that the server reads again on a reload.
var tlsFileSettings = []string{"ssl_cert_file", "ssl_key_file", "ssl_ca_file", "ssl_crl_file", "ssl_crl_dir", "ssl_dh_params_file"}

// inData resolves a path in a setting, which is relative to the data directory.
func (p resourceDir) inData(path string) string {
	if path == "" || filepath.IsAbs(path) {
		return path
	}
	return filepath.Join(p.Data(), path)
}

// checkStart rejects a planned stop or a promotion if the server could not start with its
// current configuration files. If the check itself cannot run, the operation proceeds, because
// a failing host may be the reason for the switchover.
func (s *server) checkStart(ctx context.Context) error {
	if s.r.Adopted != nil && !s.r.Adopted.Taken {
		return nil
	}
	if err := s.checkAlterSystem(); errors.Is(err, forestall.ErrRefused) {
		return err
	}
	s = s.usable()
	a, err := accountOf(s.ref.Spec.Postgres)
	if err == nil {
		soon, cancel := context.WithTimeout(ctx, prepareTimeout)
		defer cancel()
		err = s.validateConfig(soon, a)
	}
	if errors.Is(err, errInvalidConfig) {
		cause := strings.TrimPrefix(err.Error(), errInvalidConfig.Error()+": ")
		return fmt.Errorf("the server could not start with its current configuration files: %s; correct them and retry: %w", cause, forestall.ErrRefused)
	}
	if err != nil {
		s.cfg.Log.Warn("cannot check the configuration files", "group", s.ref.Group, "resource", s.ref.Resource, "err", err)
	}
	return nil
}

// validateConfig returns errInvalidConfig if the server could not start with its
// configuration files.
//
// PostgreSQL has no command for this, and only a superuser may read the views that
// show such errors. So a postmaster runs on a stub data directory. It loads settings,
// preloaded libraries, TLS files and access rules, and then exits for lack of WAL.
func (s *server) validateConfig(ctx context.Context, a owned.Account) error {
	return s.validateConfigIn(ctx, s.dir, a) // no drill runs during a reload
}

// validateConfigIn is validateConfig with the stub in the drill directory of scratch.
func (s *server) validateConfigIn(ctx context.Context, scratch resourceDir, a owned.Account) (err error) {
	invalid := func(cause error) error {
		if ctx.Err() != nil {
			return ctx.Err()
		}
		return fmt.Errorf("%w: %w", errInvalidConfig, cause)
	}
	if err := s.checkVersion(ctx); err != nil {
		return invalid(err)
	}
	files, err := s.configured(ctx, tlsFileSettings...)
	if err != nil {
		return invalid(err)
	}
	stub := resourceDir{scratch.Drill()}
	defer func() { err = errors.Join(err, scratch.clearDrill(ctx)) }()
	if err := scratch.clearDrill(ctx); err != nil {
		return err
	}
	if err := makeStub(s.dir, stub, a); err != nil {
		return err
	}
	overrides := append(isolation(), [][2]string{{"data_directory", stub.Data()}, {"unix_socket_directories", "."}, {"shared_buffers", "1MB"}}...)
	for i, name := range tlsFileSettings {
		overrides = append(overrides, [2]string{name, s.dir.inData(files[i])})
	}
	out, err := s.in(stub).command(ctx, a, slices.Concat([]string{"postgres"}, s.locationOptions(), options(overrides))...).CombinedOutput()
	switch log := string(out); {
	case strings.Contains(log, `required WAL directory "pg_wal" does not exist`):
		return nil
	case ctx.Err() == nil && (!startRejected.MatchString(log) || strings.Contains(log, "No space left on device")):
		return fmt.Errorf("validate the configuration: %w: %s", err, forestall.QuoteOutput(errorSummary(log)))
	default:
		return invalid(errors.New(forestall.QuoteOutput(errorSummary(log))))
	}
}

// makeStub creates the smallest data directory that a postmaster accepts.
func makeStub(p, stub resourceDir, a owned.Account) error {
	for _, name := range []string{"base", "global", "pg_dynshmem", "pg_notify", "pg_stat_tmp", "pg_tblspc"} {
		dir := filepath.Join(stub.Data(), name)
		if err := errors.Join(os.MkdirAll(dir, 0o700), a.Own(dir)); err != nil {
			return err
		}
	}
	for _, name := range []string{"PG_VERSION", controlFile, autoConf} {
		b, err := readInside(p.Data(), name)
		if err == nil {
			err = a.Write(stub.Data(), name, b)
		}
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return errors.Join(a.Own(stub.Data()), os.Chmod(stub.String(), 0o711))
}
