package forestall

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"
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
			f.missing(field+".signal", "name a series that forestall group describe --verbose lists, such as disk.used")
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
