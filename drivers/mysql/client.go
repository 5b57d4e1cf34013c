package mysql

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"strings"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/internal/db/mysqllogin"
)

// applyClient brings the account of mysql.client_password_file up to date. Each server has its own, like the
// driver's accounts: a replicated ALTER USER could wait for a standby while it blocks all logins.
func (s *server) applyClient(ctx context.Context) error {
	account, declared := s.ref.Spec.ClientAccount()
	p := s.running()
	if !declared || p == nil {
		return nil
	}
	password, err := mysqllogin.Password(account.PasswordFile)
	if err != nil {
		return fmt.Errorf("%s: %w", account.Field, err)
	}
	digest := sha256.Sum256(fmt.Appendf(nil, "%s %s %s", account.User, account.Database, password))
	if applied := p.client.Load(); applied == nil || *applied != digest {
		if err := s.asAdministrator(ctx, func(ctx context.Context) error { return s.setClient(ctx, account, password) }); err != nil {
			return fmt.Errorf("cannot set up account %s of %s: %w", account.User, account.Field, err)
		}
		p.client.Store(&digest)
	}
	if err := s.createClientDatabase(ctx, p, account.Database); err != nil { // CheckPassword reports it
		s.cfg.Log.Info("cannot create the application's database yet", "group", s.ref.Group, "resource", s.ref.Resource, "err", err)
	}
	return nil
}

func (s *server) setClient(ctx context.Context, account forestall.Account, password string) error {
	variables, err := s.variables(ctx)
	if err != nil {
		return err
	}
	pattern := account.Database
	if !variables.On("partial_revokes") { // otherwise _ is a wildcard
		pattern = strings.ReplaceAll(pattern, "_", `\_`)
	}
	if err := s.createAccount(ctx, account.User, password, "ALL ON "+identifier(pattern)+".*"); err != nil {
		return err
	}
	return s.exec(ctx, "ALTER USER ?@'%' IDENTIFIED BY ?", account.User, password)
}

// createClientDatabase creates the database on the primary, once its commits can be acknowledged.
func (s *server) createClientDatabase(ctx context.Context, p *process, name string) error {
	if done := p.clientDatabase.Load(); !s.isPrimary() || done != nil && *done == name {
		return nil
	}
	found, err := s.texts(ctx, "SELECT schema_name FROM information_schema.schemata WHERE schema_name = ?", name)
	if err != nil {
		return err
	}
	if len(found) == 0 {
		st, err := s.status(ctx)
		if err != nil || st.sync.lacksStandbys() || st.server.On("read_only") {
			return err
		}
		err = within(ctx, remoteTimeout, func(ctx context.Context) error {
			return s.logged(ctx, "CREATE DATABASE IF NOT EXISTS "+identifier(name))
		})
		if err != nil {
			return err
		}
	}
	p.clientDatabase.Store(&name)
	return nil
}

// CheckPassword implements drivers.PasswordChecker.
func (d *Driver) CheckPassword(ctx context.Context, ref drivers.Ref, account forestall.Account) error {
	s, _, err := d.observe(ref)
	if err != nil {
		return err
	}
	login := mysqllogin.Login{Address: s.r.Address(ref.Host), User: account.User}
	if login.Password, err = mysqllogin.Password(account.PasswordFile); err != nil {
		return err
	}
	if !account.Client && !s.isPrimary() && s.r.Link.Source != "" && s.r.Link.Password != linkDigest(login.Password) {
		return errors.New("replication still uses the previous password")
	}
	c, err := mysqllogin.Open(ctx, login)
	if err != nil {
		return err
	}
	defer c.Close()
	if account.Client && s.isPrimary() {
		return c.Exec(ctx, "USE "+identifier(account.Database))
	}
	return nil
}
