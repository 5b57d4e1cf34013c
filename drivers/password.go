package drivers

import (
	"context"

	"github.com/forestall/forestall/api/forestall"
)

// PasswordChecker is a Driver that can confirm that a changed password has taken effect.
type PasswordChecker interface {
	// CheckPassword returns nil if the running resource accepts the password in account.PasswordFile,
	// and uses it wherever it logs in to that account itself. account is one of ref.Spec.Accounts().
	// Like Monitor, it changes nothing and may run at any time. Reload applies the password.
	CheckPassword(ctx context.Context, ref Ref, account forestall.Account) error
}
