package postgres

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/internal/db/pglogin"
)

// clientScript is a psql script that creates the role for applications and its database if they are
// missing, and sets the role's password. Its arguments are the role, the database and the verifier.
// Validation allows only plain names. A spec must not take over a superuser.
const clientScript = `DO $$ BEGIN
	IF EXISTS (SELECT FROM pg_roles WHERE rolname = '%[1]s' AND rolsuper) THEN RAISE 'it is a superuser; set postgres.client_user to another name'; END IF;
	IF NOT EXISTS (SELECT FROM pg_roles WHERE rolname = '%[1]s') THEN CREATE ROLE "%[1]s" LOGIN; END IF;
END $$;
ALTER ROLE "%[1]s" PASSWORD '%[3]s';
SELECT 'CREATE DATABASE "%[2]s" OWNER "%[1]s"' WHERE NOT EXISTS (SELECT FROM pg_database WHERE datname = '%[2]s') \gexec
`

func (s *server) loginAs(account forestall.Account) pglogin.Login {
	login := loginOf(s.ref.Spec.Postgres)
	login.User, login.Database = account.User, cmp.Or(account.Database, database)
	login.PasswordFile, login.PasswordCommand = account.PasswordFile, nil
	return login
}

// clientDigest identifies what applyClient has done. It includes the epoch, because a promoted standby
// may lack the former primary's last change.
func (s *server) clientDigest(account forestall.Account, secret string) [sha256.Size]byte {
	return sha256.Sum256(fmt.Appendf(nil, "%d %s %s %s", s.r.Epoch, account.User, account.Database, secret))
}

// applyClient brings the account of postgres.client_password_file up to date on the primary.
func (s *server) applyClient(ctx context.Context) error {
	account, declared := s.ref.Spec.ClientAccount()
	if !declared {
		return nil
	}
	secret, err := s.logins.Password(ctx, s.loginAs(account))
	if err != nil {
		return fmt.Errorf("%s: %w", account.Field, err)
	}
	digest := s.clientDigest(account, secret)
	if applied, _ := s.memory().client.get(); !s.r.Writer || applied == digest {
		return nil
	}
	verifier, err := scram(secret, []byte(rand.Text()))
	if err == nil {
		err = s.asSuperuser(ctx, localWrite+fmt.Sprintf(clientScript, account.User, account.Database, verifier))
	}
	if err != nil {
		return fmt.Errorf("cannot set up role %s of %s: %w", account.User, account.Field, err)
	}
	s.memory().client.set(digest)
	return nil
}

// CheckPassword implements drivers.PasswordChecker.
func (d *Driver) CheckPassword(ctx context.Context, ref drivers.Ref, account forestall.Account) error {
	const noAccessRule = "28000"
	s, _, err := d.observe(ref)
	if err != nil {
		return err
	}
	login := s.loginAs(account)
	secret, err := s.logins.Password(ctx, login)
	if err != nil {
		return err
	}
	switch applied, _ := s.memory().client.get(); {
	case account.Client && s.r.Writer && applied != s.clientDigest(account, secret):
		return errors.New("the role is not set up yet; see the configuration in forestall group describe")
	case !account.Client && !passFileHas(ref.Spec.Postgres, s.dir, secret):
		return errors.New("replication still uses the previous password")
	case !s.r.Writer && ref.Spec.Delayed():
		return nil // it replays the change later
	}
	login.SSLMode = "prefer" // this node's own address may not be in the certificate
	c, err := s.logins.Open(ctx, login, s.r.Address(ref.Host), "forestall", nil)
	if err == nil {
		pglogin.Close(c)
	}
	if account.Client && pglogin.Code(err) == noAccessRule { // postgres.hba admits only the applications' hosts
		return nil
	}
	return err
}
