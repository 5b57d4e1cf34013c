package receiver

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/internal/notice"
)

// Message is what a receiver gets. Exactly one of Notice, Alert, Test and Closes is set. Its JSON form is stored.
type Message struct {
	Cluster string           `json:"-"`
	Notice  *notice.Notice   `json:"notice,omitempty"`
	Alert   *forestall.Alert `json:"alert,omitempty"`
	Test    *Test            `json:"-"`
	// Closes is the ID of a notice whose incident is to be resolved. Only PagerDuty needs it.
	Closes string `json:"closes,omitempty"`
	// Opened is the time of that notice.
	Opened time.Time `json:"opened,omitzero"`
	// Origin tells apart the messages of clusters with the same name. It is part of their IDs.
	Origin string `json:"-"`
}

// Began returns when the subject of m began, which is the same for all of its messages.
func (m Message) Began() time.Time {
	switch {
	case m.Notice != nil:
		return m.Notice.At
	case m.Alert != nil:
		return m.Alert.Since
	case m.Test != nil:
		return m.Test.At
	}
	return m.Opened
}

// Test is a message that an operator has requested.
type Test struct {
	Receiver, By string
	At           time.Time
}

// Subject identifies what m is about. The messages about one subject must arrive in order.
func (m Message) Subject() string {
	switch {
	case m.Notice != nil:
		return "notice " + m.Notice.ID
	case m.Alert != nil:
		return "alert " + m.Alert.Key()
	case m.Test != nil:
		return fmt.Sprint("test ", m.Test.At.UnixNano())
	}
	return "notice " + m.Closes
}

// id is the same for all attempts to deliver m, so that a receiver can discard a duplicate.
func (m Message) id() string {
	var revision uint64
	if m.Alert != nil {
		revision = m.Alert.Index
	}
	return fmt.Sprintf("msg_%.16x", sha256.Sum256(fmt.Appendf(nil, "%q %q %d", m.Cluster+m.Origin, m.Subject(), revision)))
}

func (m Message) resolved() bool { return m.Closes != "" || m.Alert != nil && !m.Alert.Ended.IsZero() }

// text is a message for people. Each of its strings is one line of limited length.
type text struct {
	kind, title, severity string
	at                    time.Time
	lines                 []line
}

type line struct{ label, value string }

// Limits on the parts of a text, in bytes. They keep a card below the 28 KB that Teams accepts, even if JSON
// escapes every character.
const (
	maxTitle = 240
	maxValue = 700
)

func (m Message) text() (t text) {
	add := func(label, value string) {
		if value != "" {
			t.lines = append(t.lines, line{label, oneLine(value, maxValue)})
		}
	}
	switch n, a := m.Notice, m.Alert; {
	case n != nil:
		t = text{kind: "notice", title: n.Summary, severity: n.Severity, at: n.At}
		add("From", n.From)
		add("To", n.To)
		add("Downtime", n.Downtime)
		add("Data loss", strings.TrimSuffix(n.DataLoss+": "+n.DataLossDetail, ": "))
		add("Why", n.Reason)
		add("Error", n.Error)
		if n.Operation != "" {
			add("Details", "forestall operation describe "+string(n.Operation))
		}
		if n.Group != "" && n.Severity != notice.Info {
			add("Timeline", "forestall incident "+string(n.Group))
		}
	case a != nil:
		t = text{kind: "alert", title: a.Name, severity: a.Severity, at: a.Since}
		if about := cmp.Or(string(a.Group), string(a.Node), a.Subject); about != "" {
			t.title += " (" + about + ")"
		}
		if m.resolved() {
			t.title, t.severity, t.at = "resolved: "+t.title, notice.Info, a.Ended
			add("Was", a.Summary)
			add("Lasted", a.Ended.Sub(a.Since).Round(time.Second).String())
		} else {
			t.title = a.Severity + ": " + t.title
			add("Problem", a.Summary)
		}
	case m.Test != nil:
		t = text{kind: "test", title: "test message from Forestall", severity: notice.Info, at: m.Test.At}
		add("Receiver", m.Test.Receiver)
		add("Requested by", m.Test.By)
	}
	add("Time", t.at.UTC().Format("2006-01-02 15:04:05 MST"))
	t.title = oneLine(t.title, maxTitle)
	return t
}

func (t text) heading(cluster string) string {
	return "[" + oneLine(cluster, maxTitle) + "] " + t.title
}

func (t text) body() string {
	var b strings.Builder
	for _, l := range t.lines {
		fmt.Fprintf(&b, "%s: %s\n", l.label, l.value)
	}
	return b.String()
}

// oneLine replaces line breaks and invisible characters, with which s could forge other lines, and cuts it to limit bytes.
func oneLine(s string, limit int) string {
	return cut(strings.Map(func(r rune) rune {
		if !unicode.IsPrint(r) {
			return ' '
		}
		return r
	}, s), limit)
}

func cut(s string, limit int) string {
	if len(s) <= limit {
		return s
	}
	for limit -= len("..."); !utf8.RuneStart(s[limit]); {
		limit--
	}
	return s[:limit] + "..."
}
