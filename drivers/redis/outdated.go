package redis

import (
	"context"
	"fmt"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/drivers/owned"
	"github.com/forestall/forestall/internal/db/resp"
)

// Clients wait while a restarted primary is compared with its replica.
const (
	compareWithin = 3 * time.Second  // for the replica's response, and its next status check
	loadWithin    = 10 * time.Second // for a replica that has restarted too
)

// Only a replica's own agent can read its append-only file. It leaves the tail for the primary's agent in
// the key pattern of a disabled user, because a replica accepts no writes.
const (
	tailUser    = "forestall/tail"
	tailPattern = "~%d/%d/%d" // timeline, offset in INFO, tail
)

func publishTail(ctx context.Context, c *resp.Conn, s state, e extent) error {
	return run(ctx, c, []string{"ACL", "SETUSER", tailUser, "reset", fmt.Sprintf(tailPattern, s.timeline, s.offset, e.Tail)})
}

// publishedExtent returns the state and extent of another server of the group.
func publishedExtent(ctx context.Context, ref drivers.Ref, address string) (s state, e extent, err error) {
	ctx, cancel := context.WithTimeout(ctx, compareWithin)
	defer cancel()
	c, err := dialMember(ctx, ref, address)
	if err != nil {
		return s, e, err
	}
	defer c.Close()
	if s, err = queryState(ctx, c); err != nil {
		return s, e, err
	}
	if e, _, err = queryExtent(ctx, c, s); err != nil {
		return s, e, err
	}
	user, err := c.Do(ctx, "ACL", "GETUSER", tailUser)
	var at forestall.Position
	var tail uint64
	if _, scanErr := fmt.Sscanf(asText(asMap(user)["keys"]), tailPattern, &at.Timeline, &at.Offset, &tail); scanErr == nil && at == s.position() {
		e = e.withTail(tail)
	}
	return s, e, err
}

// checkNotBehind returns drivers.ErrOutdated if the replica at ref.From has all data of the restarted
// primary, and may have more. If that cannot be decided, the primary starts unless it has lost everything.
// The replica then keeps its data; see admit.
func checkNotBehind(ctx context.Context, ref drivers.Ref, r record, own extent) error {
	if ref.From == "" {
		return nil
	}
	for began, loading := time.Now(), time.Duration(0); ; {
		s, theirs, err := publishedExtent(ctx, ref, ref.From)
		switch unknown := err != nil || s.loading; {
		case s.loading && loading < loadWithin:
			loading = time.Since(began)
		case unknown && own.Timeline == 0 && r.Timeline != 0 && !ref.Spec.Capabilities().Volatile:
			return fmt.Errorf("the server has lost its append-only file, and the replica at %s does not respond; bring that replica back, or remove it to start empty: %w", ref.From, forestall.ErrRefused)
		case unknown, theirs.Timeline < own.Timeline, own.contains(theirs):
			return ctx.Err()
		case theirs.Timeline > own.Timeline, theirs.contains(own):
			return fmt.Errorf("the data is older than that of the replica at %s; fail over instead: %w", ref.From, drivers.ErrOutdated)
		case own.Tail == 0, time.Since(began) > loading+compareWithin:
			return nil
		}
		if err := owned.Sleep(ctx, 50*time.Millisecond); err != nil {
			return err
		}
	}
}
