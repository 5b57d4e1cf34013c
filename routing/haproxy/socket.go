package haproxy

import (
	"context"
	"encoding/csv"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"strconv"
	"strings"

	"github.com/forestall/forestall/routing/follow"
)

// maxResponse limits the size of one response. A thousand servers need about a tenth of it.
const maxResponse = 4 << 20

// errUnreachable means that the runtime API did not respond, for example because HAProxy is
// not running.
var errUnreachable = fmt.Errorf("HAProxy is %w", follow.ErrUnreachable)

// execute sends one line of commands and returns the whole response. Each line uses a new
// connection, so that it reaches the newest process.
func (h *api) execute(ctx context.Context, line string) (answer string, err error) {
	defer func() {
		if err != nil {
			err = fmt.Errorf("%w: %w", errUnreachable, err)
		}
	}()
	conn, err := h.dial(ctx)
	if err != nil {
		return "", err
	}
	defer conn.Close()
	if by, ok := ctx.Deadline(); ok {
		if err := conn.SetDeadline(by); err != nil {
			return "", err
		}
	}
	if _, err := io.WriteString(conn, line+"\n"); err != nil {
		return "", err
	}
	all, err := io.ReadAll(io.LimitReader(conn, maxResponse))
	return string(all), err
}

// backendState is the state of a backend, as reported by HAProxy.
type backendState struct {
	process string // changes when HAProxy was restarted or reloaded
	slots   []slot
	counts  map[string]counts // by slot
}

// counts are a server's counters since the HAProxy process started.
type counts struct {
	open                 int
	total, failed, bytes uint64
}

// readBackend returns the state of a backend's slots and the identity of the HAProxy process.
func (h *api) readBackend(ctx context.Context, b Backend) (backendState, error) {
	answer, err := h.execute(ctx, "show info;show servers state "+b.Backend)
	if err != nil {
		return backendState{}, err
	}
	info, state, _ := strings.Cut(answer, "\n\n")
	var seen backendState
	for line := range strings.Lines(info) {
		if key, value, _ := strings.Cut(line, ":"); key == "Pid" || key == "Start_time_sec" {
			seen.process += strings.TrimSpace(value) + " "
		}
	}
	id, slots, err := readState(state, b.Slots)
	if err != nil {
		return backendState{}, err
	}
	seen.slots = slots
	if answer, err = h.execute(ctx, "show stat "+id+" 4 -1"); err == nil { // by id: a frontend may have the same name
		seen.counts, err = readCounts(answer)
	}
	return seen, err
}

// Flags of srv_admin_state, from HAProxy's management guide. Maintenance can be forced,
// inherited from a tracked server, or caused by a missing address. Draining can be forced or
// inherited.
const (
	adminMaint = 0x01 | 0x02 | 0x20
	adminDrain = 0x08 | 0x10
)

// readState parses version 1 of the response to "show servers state". It returns the backend's
// ID and the servers whose name is prefix followed by a number.
func readState(answer, prefix string) (id string, slots []slot, err error) {
	lines := strings.Split(strings.TrimSpace(answer), "\n")
	if lines[0] != "1" || len(lines) < 2 {
		return "", nil, errors.New(describeResponse(answer))
	}
	columns := strings.Fields(strings.TrimPrefix(lines[1], "#"))
	for _, line := range lines[2:] {
		row := record(columns, strings.Fields(line))
		id = row["be_id"]
		if n, ok := strings.CutPrefix(row["srv_name"], prefix); !ok || strings.Trim(n, "0123456789") != "" || n == "" {
			continue
		}
		one := slot{name: row["srv_name"], state: ready, down: row["srv_op_state"] == "0"}
		admin, aerr := strconv.Atoi(row["srv_admin_state"])
		weight, werr := strconv.Atoi(row["srv_uweight"])
		port, perr := strconv.ParseUint(row["srv_port"], 10, 16)
		if err := errors.Join(aerr, werr, perr); err != nil {
			return "", nil, fmt.Errorf("server %s: %w", one.name, err)
		}
		switch {
		case admin&adminMaint != 0:
			one.state = maint
		case admin&adminDrain != 0:
			one.state = drain
		}
		host, _ := netip.ParseAddr(row["srv_addr"]) // "-" if the server has no address
		one.weight, one.address = weight, netip.AddrPortFrom(host, uint16(port))
		slots = append(slots, one)
	}
	if len(slots) == 0 {
		return "", nil, fmt.Errorf("the backend has no server %s1: add `server-template %s 1-4 127.0.0.1:9 disabled`", prefix, prefix)
	}
	return id, slots, nil
}

// readCounts parses the response to "show stat".
func readCounts(answer string) (map[string]counts, error) {
	r := csv.NewReader(strings.NewReader(strings.TrimPrefix(answer, "# ")))
	r.FieldsPerRecord = -1
	rows, err := r.ReadAll()
	if err != nil || len(rows) == 0 {
		return nil, fmt.Errorf("counters: %s", describeResponse(answer))
	}
	out := map[string]counts{}
	for _, row := range rows[1:] {
		value := record(rows[0], row)
		n := func(column string) uint64 {
			v, _ := strconv.ParseUint(value[column], 10, 64) // empty if HAProxy has no such counter for the row
			return v
		}
		vain := n("wretr") + n("econ") // stot includes failed attempts and retries
		out[value["svname"]] = counts{
			open: int(n("scur")), total: n("stot") - min(n("stot"), vain), failed: n("econ"), bytes: n("bin") + n("bout"),
		}
	}
	return out, nil
}

// record maps column names to a row's values.
func record(columns, values []string) map[string]string {
	out := make(map[string]string, len(columns))
	for i := range min(len(columns), len(values)) {
		out[columns[i]] = values[i]
	}
	return out
}

// describeResponse returns the first line of a response, for error messages.
func describeResponse(answer string) string {
	for line := range strings.Lines(answer) {
		if line = strings.TrimSpace(line); line != "" {
			return "HAProxy responded: " + line[:min(len(line), 200)]
		}
	}
	return "HAProxy sent an empty response"
}
