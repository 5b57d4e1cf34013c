package redis

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/internal/db/overlap"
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
	if err != nil {
		return err
	}
	if c.Close(); account.Overlap == "" {
		return nil
	}
	want, err := passwordRules(account.PasswordFile)
	if err != nil {
		return err
	}
	if c, err = connectLocal(ctx, ref, dirOf(ref.Dir)); err != nil {
		return err
	}
	defer c.Close()
	reply, err := c.Do(ctx, "ACL", "LIST")
	lines, _ := reply.([]any)
	for _, line := range lines {
		if rules, is := strings.CutPrefix(fmt.Sprint(line), "user "+account.User+" "); is && !slices.Equal(passwordHash.FindAllString(rules, -1), want) {
			return errors.New("the change of the previous password is not applied yet")
		}
	}
	return err
}

// passwordRules returns the ACL rules for the password in a file, and for its predecessor while that is valid.
func passwordRules(path string) ([]string, error) {
	secret, err := password(path)
	if err != nil {
		return nil, err
	}
	previous, err := overlap.Previous(path)
	if previous == "" || previous == secret {
		return []string{"#" + hash(secret)}, err
	}
	return []string{"#" + hash(secret), "#" + hash(previous)}, err
}
