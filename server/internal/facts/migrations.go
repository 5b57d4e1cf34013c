package facts

import (
	"strings"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
)

// MigrationAttempts is how many migrations off an unreliable link must fail before a VM is restarted elsewhere.
const MigrationAttempts = 2

// FailedMigrations counts the migrations of a group that began after a time, and have failed.
func FailedMigrations(s fsm.State, g forestall.GroupID, after time.Time) (count int) {
	for op := range s.History(g) {
		failed := op.State == forestall.Undone && !CanceledMigration(&op) || op.State == forestall.FailedOperation
		if op.Kind == forestall.Migrate && failed && op.CreatedAt.After(after) {
			count++
		}
	}
	return count
}

// CanceledMigration reports whether op is a migration that an operator has rolled back. It does not show that one would fail.
func CanceledMigration(op *forestall.Operation) bool {
	return op.Kind == forestall.Migrate && op.State == forestall.Undone && strings.HasPrefix(op.Error, "cancelled by ")
}
