package ec2fake

import (
	"net/url"
	"slices"
	"time"
)

// Instance is an instance that was launched, including one that has been terminated.
type Instance struct {
	ID, Subnet string
	Tags       map[string]string
	Request    url.Values // the parameters of RunInstances
	history    []change   // may reach into the future
}

type change struct {
	at            time.Time
	state, reason string
}

func (i *Instance) at(t time.Time) (last change) {
	for _, c := range i.history {
		if !c.at.After(t) {
			last = c
		}
	}
	return last
}

// State returns the actual state, which the API reports only after Region.Lag, and its duration.
func (i *Instance) State() (string, time.Duration) {
	c := i.at(time.Now())
	return c.state, time.Since(c.at)
}

// Change begins the transition of i to running, stopped or terminated.
func (r *Region) Change(i *Instance, state, reason string) {
	now, via := time.Now(), map[string]string{"running": "pending", "stopped": "stopping", "terminated": "shutting-down"}[state]
	if current, _ := i.State(); current != state && current != via {
		past := slices.DeleteFunc(i.history, func(c change) bool { return c.at.After(now) })
		i.history = append(past, change{now, via, reason}, change{now.Add(r.Transition), state, reason})
	}
}

// Bill returns the charges so far. Each run is billed by the second, but for at least a minute.
// A root volume that outlives its instance costs as much as a stopped instance.
func (r *Region) Bill() (total float64) {
	for _, i := range r.Instances {
		end := time.Now()
		for _, c := range slices.Backward(i.history) {
			switch d := end.Sub(c.at); {
			case d < 0:
				continue
			case c.state == "running":
				total += RunningPrice * max(d, time.Minute).Hours()
			case c.state != "terminated" || !i.DeletesRootVolume():
				total += StoppedPrice * d.Hours()
			}
			end = c.at
		}
	}
	return total
}

// DeletesRootVolume reports whether the launch overrode the image's DeleteOnTermination.
func (i *Instance) DeletesRootVolume() bool {
	for prefix, name := range items(i.Request, "BlockDeviceMapping", ".DeviceName") {
		if name == rootDevice {
			return i.Request.Get(prefix+".Ebs.DeleteOnTermination") == "true"
		}
	}
	return false
}
