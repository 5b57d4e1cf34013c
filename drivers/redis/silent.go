package redis

import (
	"context"
	"strconv"
	"strings"
	"time"

	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/drivers/owned"
	"github.com/forestall/forestall/internal/db/resp"
)

// silentAfter is the number of seconds without an acknowledgement after which a replica's link
// counts as dead. A replica sends one every second.
const silentAfter = 3

// skipSilentReplicas keeps a paused primary's shutdown from waiting for unreachable replicas,
// whose connections Redis keeps for a minute. It acts only after every responsive replica, and
// at least one, has acknowledged the given offset. After an error, the shutdown waits as
// usual.
func skipSilentReplicas(ctx context.Context, ref drivers.Ref, p resourceDir, offset uint64) {
	ctx, cancel := context.WithTimeout(ctx, silentAfter*time.Second)
	defer cancel()
	c, err := connectLocal(ctx, ref, p)
	if err != nil {
		return
	}
	defer c.Close()
	for {
		text, err := c.Text(ctx, "INFO", "replication")
		current, behind, silent := countReplicas(resp.Info(text), offset)
		switch {
		case err != nil, silent == 0, current+behind == 0:
			return
		case behind == 0:
			_, _ = c.Do(ctx, "CONFIG", "SET", "shutdown-timeout", "0")
			return
		case owned.Sleep(ctx, 10*time.Millisecond) != nil:
			return
		}
	}
}

// countReplicas classifies the replicas that INFO lists.
func countReplicas(info map[string]string, offset uint64) (current, behind, silent int) {
	for i := 0; info["slave"+strconv.Itoa(i)] != ""; i++ {
		fields := map[string]uint64{}
		for field := range strings.SplitSeq(info["slave"+strconv.Itoa(i)], ",") {
			name, value, _ := strings.Cut(field, "=")
			fields[name], _ = strconv.ParseUint(value, 10, 64) // only numeric fields are used
		}
		switch {
		case fields["offset"] >= offset:
			current++
		case fields["lag"] >= silentAfter:
			silent++
		default:
			behind++
		}
	}
	return current, behind, silent
}
