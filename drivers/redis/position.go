package redis

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"strconv"
	"strings"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/internal/db/resp"
)

// Redis replication IDs are random, so they cannot be ordered. Each activation therefore
// writes a timeline number into the data, and replicas receive it in order with the other
// writes. The timeline is epoch * 256 plus the number of earlier promotions in that epoch. Two
// primaries never share one, because an epoch has one holder.
//
// It is stored as a function library instead of a key, so that FLUSHALL and eviction do not
// remove it and SCAN does not show it.
const (
	library           = "forestall"
	function          = "forestall_timeline"
	timelinesPerEpoch = 256
)

// timelineLibrary returns the source code of the function library that stores timeline.
func timelineLibrary(timeline uint32) string {
	return fmt.Sprintf("#!lua name=%s\nredis.register_function{function_name='%s', callback=function() return '%d' end, flags={'no-writes'}}", library, function, timeline)
}

// nextTimeline returns the timeline number for a promotion in the given epoch. had is the
// data's current timeline.
func nextTimeline(had uint32, epoch uint64) (uint32, error) {
	switch of := uint64(had / timelinesPerEpoch); {
	case epoch >= 1<<24:
		return 0, fmt.Errorf("epoch %d exceeds the Redis driver's maximum of %d: %w", epoch, 1<<24-1, forestall.ErrRefused)
	case of > epoch:
		return 0, fmt.Errorf("the data was written in epoch %d, which is newer than %d: %w", of, epoch, forestall.ErrStaleEpoch)
	case of < epoch:
		return uint32(epoch) * timelinesPerEpoch, nil
	case had%timelinesPerEpoch == timelinesPerEpoch-1:
		return 0, fmt.Errorf("the primary of epoch %d has been started %d times, which is the limit; fail over to begin a new epoch: %w", epoch, timelinesPerEpoch, forestall.ErrRefused)
	}
	return had + 1, nil
}

// state is the result of one status query on a server.
type state struct {
	writer   bool // its role is master
	stray    bool // a master that Forestall did not promote; it rejects writes
	loading  bool
	loaded   string // percent of the data, while it is loading
	logged   bool   // the append-only file is enabled
	linked   bool   // the replication link to source is up
	streamed bool   // it has received commands since its last full sync
	syncing  bool   // a full sync is in progress, so its data is unusable
	source   string // host:port, or "" if it has no source
	version  string
	timeline uint32 // of the data; 0 if unknown
	offset   uint64 // replication offset that it has applied

	saveFailed bool // the last snapshot or AOF write failed
	rewriting  bool // the append-only file is being rewritten
	logBehind  bool // the append-only file may lack applied writes
	counting   bool // writes advance the offset, which needs a replication backlog

	run     string // identifies the process
	lineage string // the replication ID
	login   string // the user as which it replicates

	replicas, fullSyncs uint64 // connected now; served since its start
	idle                uint64 // seconds since a replica last received anything
	backlog             uint64 // bytes that a partial resynchronization can get from it
}

// position returns the replication position. It is zero if the timeline is unknown or the data
// is being loaded or replaced.
func (s state) position() forestall.Position {
	if s.timeline == 0 || s.syncing || s.loading {
		return forestall.Position{}
	}
	return forestall.Position{Timeline: s.timeline, Offset: s.offset}
}

// queryState returns the server's replication state. Redis 7.0 rejects MULTI at maxmemory, so
// queryState reads the timeline before and after the offset, and repeats until both readings
// agree.
func queryState(ctx context.Context, c *resp.Conn) (state, error) {
	for {
		before, _, err := readTimeline(ctx, c)
		if err != nil {
			return state{}, err
		}
		text, err := c.Text(ctx, "INFO", "replication", "server", "persistence", "stats")
		if err != nil {
			return state{}, err
		}
		s, err := parse(resp.Info(text))
		if err != nil {
			return s, err
		}
		after, loading, err := readTimeline(ctx, c)
		if err != nil {
			return state{}, err
		}
		if after == before {
			v, err := c.Do(ctx, "CONFIG", "GET", minReplicas, "masteruser")
			config := asMap(v)
			s.login = asText(config["masteruser"])
			s.timeline, s.loading, s.stray = after, s.loading || loading, s.writer && config[minReplicas] == blockingMinReplicas
			return s, err
		}
	}
}

func readTimeline(ctx context.Context, c *resp.Conn) (timeline uint32, loading bool, err error) {
	v, err := c.Do(ctx, "FUNCTION", "LIST", "LIBRARYNAME", library, "WITHCODE")
	if resp.Kind(err) == "LOADING" {
		return 0, true, nil
	}
	return timelineIn(v), false, err
}

// writeTimeline stores r.Ended and r.Timeline in the Redis data. A server at maxmemory rejects
// those writes, so the limit is saved in r and removed; finishPromotion restores it.
func writeTimeline(ctx context.Context, p resourceDir, r *record, c *resp.Conn) error {
	history, err := readHistory(ctx, c)
	if err != nil {
		return err
	}
	loadHistory := []string{"FUNCTION", "LOAD", "REPLACE", historyCode(withEnd(history, r.Ended))}
	load := []string{"FUNCTION", "LOAD", "REPLACE", timelineLibrary(r.Timeline)}
	if err := run(ctx, c, loadHistory, load); resp.Kind(err) != "OOM" {
		return err
	}
	limit, _, err := configGet(ctx, c, "maxmemory")
	if err != nil {
		return err
	}
	if err := r.change(p, func(r *record) { r.MaxMemory = limit }); err != nil {
		return err
	}
	return run(ctx, c, []string{"CONFIG", "SET", "maxmemory", "0"}, loadHistory, load)
}

// finishPromotion restores the settings that were relaxed to write the timeline.
func finishPromotion(ctx context.Context, ref drivers.Ref, p resourceDir, r *record, c *resp.Conn) error {
	set := []string{"CONFIG", "SET", minReplicas, wantedMinReplicas(ref)}
	if r.MaxMemory != "" {
		set = append(set, "maxmemory", r.MaxMemory)
	}
	if err := run(ctx, c, set); err != nil {
		return err
	}
	return r.change(p, func(r *record) { r.MaxMemory = "" })
}

// timelineIn extracts the timeline from the response to FUNCTION LIST. It returns 0 if there
// is none.
func timelineIn(v any) uint32 {
	text := libraryCode(v)
	_, rest, _ := strings.Cut(text, "return '")
	digits, _, _ := strings.Cut(rest, "'")
	n, err := strconv.ParseUint(digits, 10, 32)
	if err != nil || text != timelineLibrary(uint32(n)) { // a library with this name that Forestall did not write
		return 0
	}
	return uint32(n)
}

// libraryCode returns the code of the first library in the response to FUNCTION LIST, or "".
func libraryCode(v any) string {
	items, _ := v.([]any)
	for i, item := range items {
		if item == "library_code" && i+1 < len(items) {
			text, _ := items[i+1].(string)
			return text
		}
		if text := libraryCode(item); text != "" {
			return text
		}
	}
	return ""
}

// parse reads the fields of INFO.
func parse(info map[string]string) (state, error) {
	s := state{
		writer: info["role"] == "master", loading: info["loading"] == "1", linked: info["master_link_status"] == "up",
		syncing: info["master_sync_in_progress"] == "1", version: cmp.Or(info["valkey_version"], info["redis_version"]),
		streamed: info["repl_backlog_histlen"] != "0", logged: info["aof_enabled"] == "1", loaded: info["loading_loaded_perc"],
		saveFailed: info["rdb_last_bgsave_status"] == "err" || info["aof_last_write_status"] == "err",
		rewriting:  info["aof_rewrite_in_progress"] == "1", counting: info["repl_backlog_active"] == "1",
		logBehind: info["aof_buffer_length"] != "0" || info["aof_rewrite_scheduled"] == "1" || info["aof_last_bgrewrite_status"] == "err",
		run:       info["run_id"], lineage: info["master_replid"],
	}
	s.replicas, _ = strconv.ParseUint(info["connected_slaves"], 10, 64) // both are only used in a diagnosis
	s.fullSyncs, _ = strconv.ParseUint(info["sync_full"], 10, 64)
	s.idle, _ = strconv.ParseUint(info["master_last_io_seconds_ago"], 10, 64) // -1 or missing without a link
	s.backlog, _ = strconv.ParseUint(info["repl_backlog_histlen"], 10, 64)
	field := "master_repl_offset"
	if !s.writer {
		field = "slave_repl_offset"
		s.source = net.JoinHostPort(info["master_host"], info["master_port"])
	}
	if info["role"] != "master" && info["role"] != "slave" {
		return s, fmt.Errorf("the INFO response has no valid role")
	}
	if s.source == placeholderHost+":"+placeholderPort {
		s.source, s.linked = "", false
	}
	n, err := strconv.ParseUint(info[field], 10, 64)
	if err != nil {
		return s, fmt.Errorf("INFO: %s is %q", field, info[field])
	}
	s.offset = n
	return s, nil
}
