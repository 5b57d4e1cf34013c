package redis

import (
	"context"
	"fmt"
	"strings"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/internal/db/resp"
)

// An append-only file has no replication offset, so a restarted primary cannot tell how far its data
// reaches. The primary therefore writes its position into the data at each status check. Replicas receive
// that mark in order with the other writes, so a copy with an earlier mark has older data.
// Copies with the same mark differ by the writes after it; see extent.
const (
	progressLibrary = "forestall_progress"
	progressCode    = "#!lua name=" + progressLibrary + "\nredis.register_function{function_name='" + progressLibrary + "', callback=function() return '%d %d' end, flags={'no-writes'}}"
)

// markWithin limits the write of a mark, which blocks while writes are paused.
const markWithin = queryTimeout / 5

// markProgress writes the mark of a primary in state s, unless its data is unchanged. It ignores errors,
// because a missing mark only makes the tail longer.
func (d *Driver) markProgress(ctx context.Context, ref drivers.Ref, p resourceDir, s state) {
	if last, _ := d.marked.Load(p.String()); !s.logged || !s.position().Known() || s.offset == 0 || last == s.position() {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, markWithin)
	defer cancel()
	c, err := connectLocal(ctx, ref, p)
	if err != nil {
		return
	}
	defer c.Close()
	code := fmt.Sprintf(progressCode, s.timeline, s.offset)
	if !s.counting { // this mark repeats, so it cannot begin a tail
		code += " -- no backlog"
	}
	if _, err := c.Do(ctx, "FUNCTION", "LOAD", "REPLACE", code); err != nil {
		return
	}
	at := s.position()
	at.Offset += uint64(len(encodedLoad(code)))
	d.marked.Store(p.String(), at) // the position after the mark, if nothing else is written
}

// encodedLoad returns the command that loads a library, as it is replicated and logged.
func encodedLoad(code string) string {
	return fmt.Sprintf("*4\r\n$8\r\nFUNCTION\r\n$4\r\nLOAD\r\n$7\r\nREPLACE\r\n$%d\r\n%s\r\n", len(code), code)
}

// readProgress returns the mark in the server's data, or zero. If the mark can begin a tail, it also
// returns the command that wrote it.
func readProgress(ctx context.Context, c *resp.Conn) (at forestall.Position, command string, err error) {
	v, err := c.Do(ctx, "FUNCTION", "LIST", "LIBRARYNAME", progressLibrary, "WITHCODE")
	code := libraryCode(v)
	_, numbers, _ := strings.Cut(code, "return '")
	if _, scanErr := fmt.Sscanf(numbers, "%d %d'", &at.Timeline, &at.Offset); scanErr != nil {
		return forestall.Position{}, "", err
	}
	if code == fmt.Sprintf(progressCode, at.Timeline, at.Offset) {
		command = encodedLoad(code)
	}
	return at, command, err
}
