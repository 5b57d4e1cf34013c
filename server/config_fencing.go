package server

import (
	"cmp"
	"maps"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/server/internal/power"
)

// FenceDevice is a device that can power off one node, such as a BMC, a power
// distribution unit or a hypervisor.
type FenceDevice struct {
	// Node is the node that the device powers off. If several devices name one node, as
	// for redundant power supplies, all of them must succeed. Required.
	Node forestall.NodeID `json:"node"`
	// Agent is the name or path of the fence agent, such as fence_ipmilan. Required.
	Agent string `json:"agent"`
	// Options holds the agent's parameters, such as ip, username and plug.
	Options map[string]string `json:"options,omitempty"`
	// OptionFiles maps secret parameters, such as password, to the files that contain
	// their values. The files are read at each use.
	OptionFiles map[string]string `json:"option_files,omitempty"`
	// Timeout limits each run of the agent. Default: 1m.
	Timeout forestall.Duration `json:"timeout,omitempty"`
}

var fenceOptionName = regexp.MustCompile(`^[a-z][a-z0-9_-]*$`)

func (d FenceDevice) check(path string, fault func(field, value, remedy string)) {
	if forestall.CheckName("node", string(d.Node)) != nil {
		fault(path+".node", string(d.Node), "use a name from forestall node list")
	}
	if d.Agent == "" {
		fault(path+".agent", "", "name a fence agent, such as fence_ipmilan")
	}
	if d.Timeout < 0 {
		fault(path+".timeout", d.Timeout.String(), "use a positive duration")
	}
	checkOptions := func(section string, options map[string]string) {
		for _, name := range slices.Sorted(maps.Keys(options)) {
			switch field := path + "." + section + "." + name; {
			case name == "action":
				fault(field, "", "remove it; Forestall chooses the action")
			case !fenceOptionName.MatchString(name):
				fault(field, "", "use a parameter name from the agent's manual page, without leading dashes")
			case strings.ContainsAny(options[name], "\r\n"):
				fault(field, "", "use a value without line breaks")
			case section == "options" && strings.Contains(name, "passw") && !strings.HasSuffix(name, "script"):
				fault(field, "", "put the password in a file, and name that file in option_files."+name)
			}
		}
	}
	checkOptions("options", d.Options)
	checkOptions("option_files", d.OptionFiles)
}

// fenceDevices groups the configured devices by node.
func (c Config) fenceDevices() map[forestall.NodeID][]power.Device {
	devices := map[forestall.NodeID][]power.Device{}
	for _, d := range c.Fencing {
		devices[d.Node] = append(devices[d.Node], power.Device{
			Agent: d.Agent, Options: d.Options, OptionFiles: d.OptionFiles, Timeout: cmp.Or(d.Timeout.D(), time.Minute),
		})
	}
	return devices
}
