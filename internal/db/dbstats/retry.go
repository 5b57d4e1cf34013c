package dbstats

import (
	"context"
	"errors"
	"fmt"
	"time"
)

const (
	queryTimeout = 500 * time.Millisecond
	firstWait    = time.Second
	maxWait      = 30 * time.Second
)

// errLater means that no query was sent, because the previous one failed.
var errLater = errors.New("waiting to retry")

// retry spaces out the queries to a server that fails, so that they do not pile up on one that hangs.
type retry struct {
	at   time.Time
	wait time.Duration
	err  error
}

// attempt runs query with a deadline, unless it is too early. In that case, the error includes the last failure.
func (r *retry) attempt(ctx context.Context, now time.Time, address string, query func(context.Context) error) error {
	if now.Before(r.at) {
		return fmt.Errorf("%w; %w", r.err, errLater)
	}
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	err := query(ctx)
	if err == nil {
		*r = retry{}
		return nil
	}
	r.wait = min(max(2*r.wait, firstWait), maxWait)
	r.at, r.err = now.Add(r.wait), fmt.Errorf("query the statistics of the server at %s: %w", address, err)
	return r.err
}
