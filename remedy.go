package forestall

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"
)

// Remedy is the operation that runs one of a group's remedy commands on a resource's node.
const Remedy OperationKind = "remedy"

const (
	// VerbRemedy runs the remedy command for Task.Signal. An agent starts it at most once.
	VerbRemedy TaskVerb = "remedy"
	// VerbStopRemedy kills the remedy command that is running for the resource, if any.
	VerbStopRemedy TaskVerb = "stop-remedy"
)

// Limits of the remedies in a group spec.
const (
	maxRemedies          = 16
	defaultRemedyTimeout = 2 * time.Minute
	maxRemedyTimeout     = time.Hour
)

// RemedySpec is a command to try before a standby or a move.
type RemedySpec struct {
	// Signal is the series whose risk starts the command, such as disk.used. It also
	// matches longer names: memory matches memory.heap. The first match applies. Required.
	Signal string `json:"signal"`
	// Command is the program and its arguments. It runs on the resource's node, without a
	// shell. Arguments may use ${group}, ${resource}, ${data} and ${signal}. Required.
	Command []string `json:"command" names:"program"`
	// Timeout is the time after which the command is killed, at most 1h. Default: 2m.
	Timeout Duration `json:"timeout,omitempty"`
	// OSUser is the operating system user that runs the command. Default: the agent's
	// workload_user, or else the agent's own user.
	OSUser string `json:"os_user,omitempty" names:"user,default"`
}

// TimeLimit returns the command's timeout, or its default.
func (r RemedySpec) TimeLimit() time.Duration { return cmp.Or(r.Timeout.D(), defaultRemedyTimeout) }

// Matches reports whether the remedy applies to a series.
func (r RemedySpec) Matches(series string) bool {
	return series == r.Signal || strings.HasPrefix(series, r.Signal+".")
}

// RemedyNamed returns the remedy whose Signal is signal.
func (s GroupSpec) RemedyNamed(signal string) (RemedySpec, bool) {
	i := slices.IndexFunc(s.Remedies, func(r RemedySpec) bool { return r.Signal == signal })
	if i < 0 {
		return RemedySpec{}, false
	}
	return s.Remedies[i], true
}

func (s GroupSpec) validateRemedies(f *fieldChecker) {
	if len(s.Remedies) > maxRemedies {
		f.add("remedies", len(s.Remedies), fmt.Sprintf("list at most %d", maxRemedies))
		return
	}
	for i, r := range s.Remedies {
		field := fmt.Sprintf("remedies[%d]", i)
		switch earlier := slices.IndexFunc(s.Remedies[:i], func(e RemedySpec) bool { return e.Matches(r.Signal) }); {
		case r.Signal == "":
			f.missing(field+".signal", "name a series that forestall group describe lists, such as disk.used")
		case len(r.Signal) > 200 || strings.TrimSpace(r.Signal) != r.Signal || strings.HasSuffix(r.Signal, ".") || strings.HasSuffix(r.Signal, "*"):
			f.add(field+".signal", r.Signal, "use the name of a series, or its first parts, such as disk.used or memory")
		case SeriesOf(r.Signal) != r.Signal:
			f.add(field+".signal", r.Signal, "use the name of the series, "+SeriesOf(r.Signal))
		case earlier >= 0:
			f.add(field+".signal", r.Signal, fmt.Sprintf("remove it, or list it before remedies[%d], which also matches this series", earlier))
		}
		if len(r.Command) == 0 || r.Command[0] == "" {
			f.missing(field+".command", "give the program and its arguments")
		}
		for j, word := range r.Command {
			if strings.Contains(remedyVariables("", "", "", "").Replace(word), "${") || j == 0 && strings.Contains(word, "${") {
				f.add(fmt.Sprintf("%s.command[%d]", field, j), "", "use only the variables ${group}, ${resource}, ${data} and ${signal}, and only in arguments")
			}
		}
		if r.Timeout != 0 {
			f.durationInRange(field+".timeout", r.Timeout, time.Second, maxRemedyTimeout)
		}
		if strings.ContainsAny(r.OSUser, ":/ \t\r\n\x00") {
			f.add(field+".os_user", r.OSUser, "use a user name, such as root")
		}
	}
}

func remedyVariables(group GroupID, resource ResourceID, data, signal string) *strings.Replacer {
	return strings.NewReplacer("${group}", string(group), "${resource}", string(resource), "${data}", data, "${signal}", signal)
}

// Args returns the command for one resource, whose data directory is data. The program's name
// is not expanded, so that it is the one that the node's allow list was checked against.
func (r RemedySpec) Args(group GroupID, resource ResourceID, data string) []string {
	args, vars := slices.Clone(r.Command), remedyVariables(group, resource, data, r.Signal)
	for i := 1; i < len(args); i++ {
		args[i] = vars.Replace(args[i])
	}
	return args
}

// SeriesOf returns the series from which a signal is derived, such as disk.used for
// disk.used.forecast.
func SeriesOf(signal string) string {
	for _, suffix := range []string{".outlook.forecast", ".forecast", ".level"} {
		if series, ok := strings.CutSuffix(signal, suffix); ok {
			return series
		}
	}
	return signal
}

// BlamesHost reports whether a series describes the machine rather than the workload.
func BlamesHost(series string) bool {
	first, _, _ := strings.Cut(series, ".")
	return first == "host" || first == "hardware" || first == "hypervisor"
}

// RemedyKind is a way to remove a risk.
type RemedyKind string

// The kinds of remedy. A switchover is a move if the risk lies in the host or its storage.
const (
	RemedyCommand    RemedyKind = "command"
	RemedyNewProcess RemedyKind = "new-process"
	RemedyMove       RemedyKind = "move"
)

// RemedyByMoving returns the kind of remedy that a switchover is for the risk of a series.
func RemedyByMoving(series string) RemedyKind {
	if first, _, _ := strings.Cut(series, "."); BlamesHost(series) || first == "disk" || first == "inodes" {
		return RemedyMove
	}
	return RemedyNewProcess
}

// RemedyResult records whether a remedy removed the risk.
type RemedyResult string

// The results of a remedy.
const (
	RemedyPending     RemedyResult = "pending" // the resource is still being observed
	RemedyCured       RemedyResult = "cured"
	RemedyIneffective RemedyResult = "ineffective" // the risk remained, or the command failed
	RemedyUnknown     RemedyResult = "unknown"     // the result could not be observed
)

// RemedyAttempt records one automatic attempt to remove a risk.
type RemedyAttempt struct {
	Signal    string       `json:"signal"` // the series at risk
	Remedy    RemedyKind   `json:"remedy"`
	Operation OperationID  `json:"operation"`
	Resource  ResourceID   `json:"resource"` // the resource that should be free of the risk
	At        time.Time    `json:"at"`       // when the operation ended
	Result    RemedyResult `json:"result"`
	Reason    string       `json:"reason,omitempty"` // human-readable explanation of the result
	// Outdated is true if the group spec has changed since. The attempt then no longer
	// keeps the remedy from being repeated.
	Outdated bool `json:"outdated,omitempty"`
}
