package redis

import (
	"context"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/internal/db/redislogin"
)

// CheckPassword implements drivers.PasswordChecker. A replica changes its password for the primary
// before it changes its users, so one login shows both.
func (d *Driver) CheckPassword(ctx context.Context, ref drivers.Ref, account forestall.Account) error {
	r, _, err := stateFile.Observe(ref)
	if err != nil {
		return err
	}
	secret, err := password(account.PasswordFile)
	if err != nil {
		return err
	}
	c, err := redislogin.DialLocal(ctx, ref.Spec.Redis.TLS, r.Address(ref.Host), account.User, secret)
	if err == nil {
		c.Close()
	}
	return err
}
