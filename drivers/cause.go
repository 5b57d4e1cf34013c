package drivers

import (
	"errors"

	"github.com/forestall/forestall/api/forestall"
)

// Because attaches a cause and a remedy to an error of Provision, without changing its text. The
// remedy is an imperative sentence for the operator, or "" for the default of the cause. If err is
// nil or already has a cause, Because returns it unchanged.
func Because(cause forestall.RepairCause, remedy string, err error) error {
	if known, _ := CauseOf(err); err == nil || known != "" {
		return err
	}
	return &causedError{err, cause, remedy}
}

// CauseOf returns what Because attached to err or to an error that it wraps, or empty strings.
func CauseOf(err error) (cause forestall.RepairCause, remedy string) {
	var caused *causedError
	if !errors.As(err, &caused) {
		return "", ""
	}
	return caused.cause, caused.remedy
}

type causedError struct {
	error
	cause  forestall.RepairCause
	remedy string
}

func (e *causedError) Unwrap() error { return e.error }
