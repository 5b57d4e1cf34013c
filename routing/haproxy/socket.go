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

// maxAnswer bounds what is read of one answer: a thousand servers have a tenth.
const maxAnswer = 4 << 20

// errDeaf is that HAProxy could not be asked, as when it does not run.
var errDeaf = fmt.Errorf("HAProxy is %w", follow.ErrUnreachable)

// ask sends one line of commands, and returns all that HAProxy answers. Each line
// has a connection of its own, so that it reaches the newest process.
func (h *api) ask(ctx context.Context, line string) (answer string, err error) {
	defer func() {
		if err != nil {
			err = fmt.Errorf("%w: %w", errDeaf, err)
		}
	}()
	conn, err := h.dial(ctx)
	if err != nil {
		return "", err
	}
	defer conn.Close() //nolint:errcheck // all was read, or nothing more will be
	if by, ok := ctx.Deadline(); ok {
		if err := conn.SetDeadline(by); err != nil {
			return "", err
		}
	}
	if _, err := io.WriteString(conn, line+"\n"); err != nil {
		return "", err
	}
	all, err := io.ReadAll(io.LimitReader(conn, maxAnswer))
	return string(all), err
}

// sight is a backend as HAProxy says it is.
type sight struct {
	process string // changes when HAProxy was restarted or reloaded
	slots   []slot
	counts  map[string]counts // by slot
}

// counts are a server's since its process began.
type counts struct {
	open                 int
	total, failed, bytes uint64
}

// look asks for the state of a backend's slots, and who answers.
func (h *api) look(ctx context.Context, b Backend) (sight, error) {
	answer, err := h.ask(ctx, "show info;show servers state "+b.Backend)
	if err != nil {
		return sight{}, err
	}
	info, state, _ := strings.Cut(answer, "\n\n")
	var seen sight
	for line := range strings.Lines(info) {
		if key, value, _ := strings.Cut(line, ":"); key == "Pid" || key == "Start_time_sec" {
			seen.process += strings.TrimSpace(value) + " "
		}
	}
	id, slots, err := readState(state, b.Slots)
	if err != nil {
		return sight{}, err
	}
	seen.slots = slots
	if answer, err = h.ask(ctx, "show stat "+id+" 4 -1"); err == nil { // by id: a frontend may have the same name
		seen.counts, err = readCounts(answer)
	}
	return seen, err
}

// What srv_admin_state says, of the management guide: in maintenance by command,
// by another server, or for want of an address; draining by command or by another.
const (
	adminMaint = 0x01 | 0x02 | 0x20
	adminDrain = 0x08 | 0x10
)

// readState reads the answer to "show servers state", version 1: the backend's id
// and the servers whose name is prefix and a number.
func readState(answer, prefix string) (id string, slots []slot, err error) {
	lines := strings.Split(strings.TrimSpace(answer), "\n")
	if lines[0] != "1" || len(lines) < 2 {
		return "", nil, errors.New(said(answer))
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
		host, _ := netip.ParseAddr(row["srv_addr"]) // "-" where it has none
		one.weight, one.address = weight, netip.AddrPortFrom(host, uint16(port))
		slots = append(slots, one)
	}
	if len(slots) == 0 {
		return "", nil, fmt.Errorf("the backend has no server %s1: add `server-template %s 1-4 127.0.0.1:9 disabled`", prefix, prefix)
	}
	return id, slots, nil
}

// readCounts reads the answer to "show stat".
func readCounts(answer string) (map[string]counts, error) {
	r := csv.NewReader(strings.NewReader(strings.TrimPrefix(answer, "# ")))
	r.FieldsPerRecord = -1
	rows, err := r.ReadAll()
	if err != nil || len(rows) == 0 {
		return nil, fmt.Errorf("counters: %s", said(answer))
	}
	out := map[string]counts{}
	for _, row := range rows[1:] {
		value := record(rows[0], row)
		n := func(column string) uint64 {
			v, _ := strconv.ParseUint(value[column], 10, 64) // empty: HAProxy does not count it here
			return v
		}
		vain := n("wretr") + n("econ") // attempts are in stot, each retry too
		out[value["svname"]] = counts{
			open: int(n("scur")), total: n("stot") - min(n("stot"), vain), failed: n("econ"), bytes: n("bin") + n("bout"),
		}
	}
	return out, nil
}

// record gives a row's values their columns' names.
func record(columns, values []string) map[string]string {
	out := make(map[string]string, len(columns))
	for i := range min(len(columns), len(values)) {
		out[columns[i]] = values[i]
	}
	return out
}

// said is the first line of an answer, for people.
func said(answer string) string {
	for line := range strings.Lines(answer) {
		if line = strings.TrimSpace(line); line != "" {
			return "HAProxy responded: " + line[:min(len(line), 200)]
		}
	}
	return "HAProxy sent an empty response"
}
