package problem

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	"github.com/forestall/forestall/api/forestall"
)

// Headline is Sentence with the age of the problem.
func (p Problem) Headline(now time.Time) string {
	age := now.Sub(p.Since)
	switch {
	case p.Since.IsZero(), age < time.Second, p.Kind == Forecast, p.Kind == Alert:
		return p.Sentence(now)
	case p.Kind == Exited, p.Kind == OperationFailed, p.Kind == RolledBack, p.Kind == KeepsFailing, p.Kind == Repaired:
		return p.Sentence(now) + ", " + Span(age) + " ago"
	}
	return p.Sentence(now) + ", for " + Span(age)
}

// Sentence describes p, without a final period. Unless p is a Forecast, it does not change with time, so it can
// be stored. It never quotes a workload's output.
func (p Problem) Sentence(now time.Time) string {
	switch p.Kind {
	case "":
		return ""
	case Alert:
		return p.Note
	case HostLost:
		return fmt.Sprintf("host %s seems to be down: neither its agent nor %s responds", p.Node, p.Subject)
	case HostOff:
		return fmt.Sprintf("host %s, which runs %s, is powered off", p.Node, p.Subject)
	case NotReporting:
		return fmt.Sprintf("host %s does not report, so the state of %s is unknown", p.Node, p.Subject)
	case SameFault:
		return "every instance fails in the same way; the cause is not established"
	case FailedRequests:
		return Percent(p.Share) + " of the requests fail, but the health checks pass; the cause is not established"
	case KeepsFailing:
		return fmt.Sprintf("%s has failed %.0f times within %s%s", p.Subject, p.Value, Span(p.Within), Prefixed("; the last time, ", p.Note))
	case Repaired:
		return "Forestall repaired this fault: " + p.Note
	case RouteFails:
		return fmt.Sprintf("node %s cannot serve the route: %s", p.Node, p.Note)
	case RouterLost:
		return fmt.Sprintf("host %s, which routes its clients, does not report", p.Node)
	case DependencyDown:
		return fmt.Sprintf("%s, on which it depends, %s", p.Subject, cmp.Or(p.Note, "is down"))
	case Overloaded:
		return p.Subject + " is overloaded: " + p.Note
	case CommitsWait:
		return fmt.Sprintf("%s is waiting for synchronous standbys (%.0f missing)", p.Subject, p.Value)
	case OperationFailed:
		return fmt.Sprintf("the %s of %s failed%s", Noun(forestall.OperationKind(p.Name)), p.Subject, inParentheses(p.Note))
	case RolledBack:
		return p.verdict()
	case Forecast:
		return p.forecast()
	case Limit:
		if p.When.Median <= 0 {
			return fmt.Sprintf("%s of %s has reached its limit", SeriesName(p.Name), p.Subject)
		}
		return fmt.Sprintf("%s of %s is %s likely to reach its limit, %s", SeriesName(p.Name), p.Subject, Percent(p.Probability), Date(now, *p.When))
	}
	return p.Subject + " " + p.Predicate()
}

// Predicate describes a fault as the words that follow its subject.
func (p Problem) Predicate() string {
	note := inParentheses(p.Note)
	switch p.Kind {
	case Exited:
		return cmp.Or(p.Note, "exited")
	case Isolated:
		return cmp.Or(p.Note, "works on its own host") + ", but is unreachable from other hosts"
	case Unreachable:
		if p.Failure == forestall.ProbeRefused {
			return "refuses connections, and the agent on " + p.Node + " does not report"
		}
		return "is unreachable from other hosts"
	case ReadOnly:
		return "runs, but is read-only"
	case Paused:
		return "is paused" + note
	case CannotWrite:
		return "cannot store writes" + note
	case WritesFrozen:
		return "rejects writes, because " + p.Name + " is on"
	case LosesStatements:
		loss, _, _ := strings.Cut(p.Note, "; ")
		return loss
	case Busy:
		return "runs but does not respond"
	case ProbeFails:
		return p.probeFailure()
	case LosesWork:
		return "fails " + Percent(p.Share) + " of its requests" + causes[p.Cause]
	case Avoided:
		return "gets almost no traffic from the router on " + p.Name + ", which has reduced its weight: " + p.Note
	case Rejects:
		return "fails requests of a kind that it has never served"
	case LockWait:
		return "has a query that has waited at least " + Span(time.Duration(p.Value)*time.Second) + " for a lock, and can block others"
	case NotReady:
		return "is not ready" + note
	case Recovering:
		return "responds again after a failure"
	case NoInstance:
		return cmp.Or(p.Note, "has no active instance")
	}
	return "has failed" + note
}

func (p Problem) probeFailure() string {
	if p.Status != 0 {
		return fmt.Sprintf("returns HTTP %d to its health check", p.Status)
	}
	switch p.Failure {
	case forestall.ProbeNoConnection:
		return "cannot be reached"
	case forestall.ProbeRefused:
		return "refuses connections"
	case forestall.ProbeNoResponse:
		return "accepts connections, but does not respond to its health check"
	case forestall.ProbeNoSession:
		return "accepts no new session" + inParentheses(p.Note)
	case forestall.ProbeBusy:
		return "is overloaded" + inParentheses(p.Note)
	}
	return "fails its health check" + inParentheses(p.Note)
}

var causes = map[Cause]string{
	ByLink:     ", because the network link of its host is unreliable",
	ByObserver: ", but only those of some routers",
	ByShared:   ", as another instance does",
	ByLoad:     ", while it still completes other work",
	ByExpiry:   ", because a certificate has expired",
	ByRequest:  ", because one long transfer blocks the others",
	ByWaiting:  ", counting those that still wait for a response",
}

// forecast gives one probability, the Failure Score. The date only extends the trend, so it is stated as a condition.
func (p Problem) forecast() string {
	risk := fmt.Sprintf("%s is %s likely to fail within %s", p.Subject, Percent(p.Probability), Span(p.Within))
	if p.When == nil || p.Limit <= 0 {
		return risk + Prefixed(": ", p.Note)
	}
	used := fmt.Sprintf("%s is at %s of %s", SeriesName(p.Name), Quantity(p.Value, p.Unit), Quantity(p.Limit, p.Unit))
	if p.AtLimit() {
		return p.Subject + " has reached a limit: " + used
	}
	return risk + ": " + used + ", and at this rate reaches that limit " + In(*p.When)
}

// AtLimit reports whether p is a forecast that has already come true.
func (p Problem) AtLimit() bool { return p.When != nil && p.Limit > 0 && p.When.Upper <= 0 }

func (p Problem) verdict() string {
	text := "the rollout" + Prefixed(" of ", p.Subject) + " was rolled back"
	if p.Share > 0 {
		text += " at " + Percent(p.Share) + " of the traffic"
	}
	return text + Prefixed(": ", p.Note)
}

// Advice returns what an operator should check if no operation ends the fault, or "".
func (p Problem) Advice() string {
	switch p.Kind {
	case HostLost, HostOff:
		return "bring " + p.Node + " back"
	case RouteFails:
		return "fix that on " + p.Node + ", for example by freeing the address or renewing the certificate; the router retries automatically"
	case RouterLost:
		return "bring " + p.Node + " back, or add another node to listen.nodes and send the clients there"
	case NotReporting:
		return "check that " + p.Node + " and its agent run"
	case Isolated:
		return "check the network and firewall of " + p.Node
	case Unreachable:
		if p.Failure == forestall.ProbeRefused {
			return "check that " + p.Node + " and its agent run"
		}
		return "check that " + p.Node + " runs, and its network and firewall"
	case CannotWrite:
		return "free or repair the storage of " + p.Subject + " on " + p.Node
	case WritesFrozen:
		return "unless the freeze is intended, turn that setting off with ALTER SYSTEM RESET or in postgresql.conf, and reload"
	case LosesStatements:
		_, remedy, _ := strings.Cut(p.Note, "; ")
		return remedy
	case KeepsFailing:
		return "find the cause of the failures in the log"
	case Busy:
		return "check whether it is starting, or busy with a slow command or request"
	case LockWait:
		return "end the transaction that holds the lock, or the query that waits; pg_blocking_pids names them"
	case FailedRequests:
		return "find the failing requests in the log, and check the dependencies and the last release"
	case Rejects:
		return "check its log and those clients"
	case SameFault:
		return "check its load, the services that it depends on, and its last release"
	case DependencyDown:
		return "restore " + p.Subject + " first"
	case Overloaded:
		return "add capacity, or reduce the load"
	case Avoided:
		return advice[cmp.Or(p.Cause, ByInstance)]
	case LosesWork:
		return advice[p.Cause]
	case ProbeFails:
		if p.Failure == forestall.ProbeBusy {
			return advice[ByLoad]
		}
		return advice[p.Cause]
	}
	return ""
}

var advice = map[Cause]string{
	ByInstance: "check its log and its host",
	ByLink:     "check the network of its host",
	ByObserver: "check the hosts and network paths of those routers",
	ByShared:   "check their dependencies, the release and the clients",
	ByLoad:     "check its log, its load, its connection limit and its dependencies",
	ByProbe:    "check the probe's path and login, and what it tests; a restarted instance serves no client until the probe passes",
	ByExpiry:   "renew the certificate; forestall forecast names it",
	ByRequest:  "wait for that transfer, end it, or add workers",
	ByWaiting:  "look for a long request, commit or lock that blocks the others, and check the network of its host",
}

// Noun names a kind of operation for use after an article.
func Noun(kind forestall.OperationKind) string {
	switch kind {
	case forestall.PreProvision:
		return "start"
	case forestall.Deprovision:
		return "removal"
	case forestall.Migrate:
		return "migration"
	case forestall.Remedy:
		return "remedy command"
	case forestall.RollingRestart:
		return "rolling restart"
	}
	return string(kind)
}

func inParentheses(text string) string {
	if text == "" {
		return ""
	}
	return " (" + text + ")"
}

// Prefixed returns text after prefix, or "" if text is empty.
func Prefixed(prefix, text string) string {
	if text == "" {
		return ""
	}
	return prefix + text
}

// Capitalize starts a sentence with a capital letter. Do not use it for one that starts with a name.
func Capitalize(text string) string {
	if text == "" {
		return ""
	}
	return strings.ToUpper(text[:1]) + text[1:]
}
