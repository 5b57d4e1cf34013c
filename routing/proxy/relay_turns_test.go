package proxy

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/forestall/forestall/routing/internal/pace"
)

// In a script, ">" begins data of the client, "<" that of the endpoint, and any other word is a pause.
func TestOpenSessionsStallOnlyWithoutTheirUsualResponses(t *testing.T) {
	const redisGet, redisPop = ">*2\r\n$3\r\nGET\r\n", ">*3\r\n$5\r\nBLPOP\r\n"
	turns := func(request string) string { return strings.Repeat(request+" 5ms <ok ", 20) }
	for name, c := range map[string]struct {
		script            string
		sessions, stalled int
	}{
		"a hang":                       {turns(">get") + ">get", 2, 2},
		"a hang of a binary protocol":  {turns(">\x00\x04abcd") + ">\x00\x04efgh", 3, 3},
		"a hang after a brief stall":   {turns(">get") + ">get 3s <ok " + turns(">get") + ">get", 2, 2},
		"a hang beside blocking calls": {">next 1m <ok " + turns(redisGet) + redisGet, 2, 2},
		"one slow request":             {turns(">get") + ">get", 1, 0},
		"idle sessions":                {turns(">get"), 2, 0},
		"a stream that only pushes":    {">events " + strings.Repeat("<event 5ms ", 20), 2, 0},
		"one-way ingest":               {">hello <ok " + strings.Repeat(">put 5ms ", 20), 2, 0},
		"ingest after a long set-up":   {turns(">\x01") + strings.Repeat(">\x02 1s ", 3), 2, 0},
		"a new command":                {turns(">get") + ">report", 2, 0},
		"a customary blocking call":    {turns(redisPop) + redisPop, 2, 0},
		"a call that has blocked":      {">next 1m <ok " + turns(">next") + ">next", 2, 0},
		"a call that was just slow":    {turns(">next") + ">next 2s <ok >next", 2, 0},
		"MySQL statements":             {"<\x05\x00\x00\x00\x0a8.0\x00 " + turns(">\x01") + ">\x01", 2, 0},
		"PostgreSQL statements":        {">\x00\x00\x00\x08\x04\xd2\x16\x2f <S " + turns(">\x17") + ">\x17", 2, 0},
	} {
		synctest.Test(t, func(t *testing.T) {
			e, usual := newEndpoint("a"), new(pace.Table)
			var sessions []*relayMeter
			for range c.sessions {
				m := newRelayMeter(&meter{tally: &e.seen, usual: usual}, false)
				sessions, e.links[&link{meter: m.meter}] = append(sessions, m), struct{}{}
			}
			for _, step := range strings.Split(strings.TrimSuffix(c.script, " "), " ") {
				pause, _ := time.ParseDuration(step) // 0 for data
				time.Sleep(pause)
				for _, m := range sessions {
					switch step[0] {
					case '>':
						m.onRequest([]byte(step[1:]))
					case '<':
						m.onResponse([]byte(step[1:]))
					}
				}
			}
			time.Sleep(time.Minute)
			if got := e.status(time.Now()); got.Stalled != c.stalled || got.Unfamiliar != uint64(c.stalled) {
				t.Errorf("%s: want %d stalled: %+v", name, c.stalled, got)
			}
			sessions[0].onClientEnd()
			if got := e.status(time.Now()); got.Failed > 0 || got.Stalled > max(0, c.stalled-1) {
				t.Errorf("%s: after a client has left: %+v", name, got)
			}
		})
	}
}

func TestMySQLStatementWhoseClientGivesUpIsAnUnfamiliarFailure(t *testing.T) {
	for name, c := range map[string]struct {
		request     string
		login, wait time.Duration
		want        uint64
	}{
		"a query":            {strings.Repeat("x", 60), 0, 4 * time.Second, 1},
		"after a slow login": {strings.Repeat("x", 60), 3900 * time.Millisecond, 100 * time.Millisecond, 1},
		"a canceled query":   {strings.Repeat("x", 60), 0, time.Millisecond, 0},
		"closing a handle":   {"\x05\x00\x00\x00\x19\x01\x00\x00\x00", time.Second, time.Minute, 0},
		"the same with TLS":  {strings.Repeat("x", 38), time.Second, time.Minute, 0},
	} {
		synctest.Test(t, func(t *testing.T) {
			e := newEndpoint("a")
			m := newRelayMeter(&meter{tally: &e.seen, usual: new(pace.Table)}, false)
			m.onResponse([]byte("\x05\x00\x00\x00\x0a8.0\x00"))
			m.onRequest([]byte("login"))
			time.Sleep(c.login)
			m.onResponse([]byte("ok"))
			m.onRequest([]byte(c.request))
			time.Sleep(c.wait)
			m.onClientEnd()
			if got := e.status(time.Now()); got.Unanswered != c.want || got.Unfamiliar != c.want {
				t.Errorf("%s: %+v", name, got)
			}
		})
	}
}

// A server may respond to the end of a request's stream, as Go's does when a handler returns because its client has left.
func TestResponseToAClientThatHasLeftIsNoService(t *testing.T) {
	for name, c := range map[string]struct {
		wait time.Duration
		want uint64
	}{"it has given up": {2 * time.Second, 0}, "it only half-closes": {0, 1}} {
		synctest.Test(t, func(t *testing.T) {
			e := newEndpoint("a")
			m := newRelayMeter(&meter{tally: &e.seen, usual: new(pace.Table)}, false)
			m.onRequest([]byte("GET /items/1 HTTP/1.1\r\n\r\n"))
			time.Sleep(c.wait)
			m.onClientEnd()
			m.onResponse([]byte("HTTP/1.1 200 OK\r\n\r\n"))
			got, timed := e.status(time.Now()), uint64(0)
			for _, n := range got.Latency {
				timed += uint64(n)
			}
			if got.Served != c.want || timed != c.want {
				t.Errorf("%s: %d served, %d with a latency", name, got.Served, timed)
			}
		})
	}
}
