package redis

import (
	"context"
	"errors"
	"strings"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/internal/lazyregexp"
)

var errExited = errors.New("the server exited during startup")

// What a server logs before it exits. A missing module or a newer file format is no damage.
var (
	misconfigured = lazyregexp.New(`FATAL CONFIG FILE ERROR|Can't load module|Unknown command '|module data|Can't handle RDB format|configured to handle more than`)
	damaged       = lazyregexp.New(`(Bad file format|Unexpected end of file) reading the append only file|FATAL AOF MANIFEST FILE ERROR|append log file .* doesn't exist|` +
		`Wrong RDB checksum|Wrong signature|RDB ERROR DETECTED|Unexpected EOF reading RDB`)
)

// startFailure adds the cause to an error of start.
func startFailure(ctx context.Context, p resourceDir, err error) error {
	var log string
	if errors.Is(err, errExited) {
		log = strings.Join(p.LastLines(), "\n")
		log = log[max(0, strings.LastIndex(log, " is starting oO0")):]
	}
	switch {
	case ctx.Err() != nil && errors.Is(err, errLoading), errors.Is(err, drivers.ErrLoading):
		return drivers.Because(forestall.RepairSlow, "", err)
	case misconfigured.MatchString(log), errors.Is(err, errUnsupported), errors.Is(err, forestall.ErrInvalid):
		return drivers.Because(forestall.RepairConfiguration, "correct the spec's redis section, and use the same server version and modules on all nodes", err)
	case damaged.MatchString(log):
		return drivers.Because(forestall.RepairDiverged, "", err)
	}
	return drivers.Because(forestall.RepairHost, "", err)
}
