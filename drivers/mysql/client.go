package mysql

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"strings"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/internal/db/mysqllogin"
	"github.com/forestall/forestall/internal/db/overlap"
)

// applyClient brings the account of mysql.client_password_file up to date. Each server has its own, like the
// driver's accounts: a replicated ALTER USER could wait for a standby while it blocks all logins.
func (s *server) applyClient(ctx context.Context) error {
	account, declared := s.ref.Spec.ClientAccount()
	p := s.running()
	if !declared || p == nil {
		return nil
	}
	want, err := readClient(account)
	if err != nil {
		return fmt.Errorf("%s: %w", account.Field, err)
	}
	if !p.hasClient(want) {
		if err := s.asAdministrator(ctx, func(ctx context.Context) error { return s.setClient(ctx, want) }); err != nil {
			return fmt.Errorf("cannot set up account %s of %s: %w", account.User, account.Field, err)
		}
		p.client.Store(new(want.digest()))
	}
	if err := s.createClientDatabase(ctx, p, account.Database); err != nil { // CheckPassword reports it
		s.cfg.Log.Info("cannot create the application's database yet", "group", s.ref.Group, "resource", s.ref.Resource, "err", err)
	}
	return nil
}

// clientAccount is the account for applications with its passwords. previous is empty unless a rotation is unfinished.
type clientAccount struct {
	forestall.Account
	password, previous string
}

func readClient(account forestall.Account) (c clientAccount, err error) {
	c.Account = account
	if c.password, err = mysqllogin.Password(account.PasswordFile); err == nil {
		c.previous, err = overlap.Previous(account.PasswordFile)
	}
	return c, err
}

func (c clientAccount) digest() [sha256.Size]byte {
	return sha256.Sum256(fmt.Appendf(nil, "%s %s %q %q", c.User, c.Database, c.password, c.previous))
}

func (p *process) hasClient(c clientAccount) bool {
	applied := p.client.Load()
	return applied != nil && *applied == c.digest()
}

func (s *server) setClient(ctx context.Context, account clientAccount) error {
	variables, err := s.variables(ctx)
	if err != nil {
		return err
	}
	pattern := account.Database
	if !variables.On("partial_revokes") { // otherwise _ is a wildcard
		pattern = strings.ReplaceAll(pattern, "_", `\_`)
	}
	if err := s.createAccount(ctx, account.User, account.password, "ALL ON "+identifier(pattern)+".*"); err != nil {
		return err
	}
	return s.setClientPasswords(ctx, account)
}

// setClientPasswords keeps each valid password valid at every step.
func (s *server) setClientPasswords(ctx context.Context, c clientAccount) error {
	const alter, native = "ALTER USER ?@'%' ", "mysql_native_password USING PASSWORD(?)"
	switch {
	case s.r.MariaDB && c.previous == "":
		return s.exec(ctx, alter+"IDENTIFIED BY ?", c.User, c.password)
	case s.r.MariaDB:
		return s.exec(ctx, alter+"IDENTIFIED VIA "+native+" OR "+native, c.User, c.password, c.previous)
	case c.previous == "":
		if err := s.exec(ctx, alter+"IDENTIFIED BY ?", c.User, c.password); err != nil {
			return err
		}
		return s.exec(ctx, alter+"DISCARD OLD PASSWORD", c.User)
	}
	// MySQL can retain only the password that it has, which is either of the two after a restart of the agent.
	if err := s.exec(ctx, alter+"IDENTIFIED BY ? RETAIN CURRENT PASSWORD", c.User, c.previous); err != nil {
		return err
	}
	return s.exec(ctx, alter+"IDENTIFIED BY ? RETAIN CURRENT PASSWORD", c.User, c.password)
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
	if p := s.running(); account.Client && p != nil {
		if want, err := readClient(account); err != nil || !p.hasClient(want) {
			return cmp.Or(err, errors.New("the account is not set up yet; see the configuration in forestall group describe"))
		}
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
