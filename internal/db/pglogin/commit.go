package pglogin

import (
	"context"
	"errors"

	"github.com/jackc/pgx/v5"
)

// CommitNothing commits a transaction that is flushed like any write, but changes nothing and needs no
// lock on a table. Its only record is a logical message in an aborted subtransaction, so logical
// consumers do not get it. The message has the transaction's ID, by which a rejoin tells it from a
// client's. With local, it does not wait for synchronous standbys.
func CommitNothing(ctx context.Context, c *pgx.Conn, local bool) error {
	begin := "BEGIN; "
	if local {
		begin += "SET LOCAL synchronous_commit = local; "
	}
	_, err := c.Exec(ctx, begin+"SAVEPOINT s; SELECT pg_logical_emit_message(true, 'forestall', txid_current()::text); ROLLBACK TO s; COMMIT")
	if err != nil && !c.IsClosed() && c.PgConn().TxStatus() != 'I' {
		_, failed := c.Exec(ctx, "ROLLBACK")
		return errors.Join(err, failed)
	}
	return err
}
