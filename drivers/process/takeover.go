package process

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/drivers/internal/prereq"
	"github.com/forestall/forestall/drivers/owned"
)

// CheckTakeover implements drivers.TakeoverChecker.
func (d *Driver) CheckTakeover(ctx context.Context, ref drivers.Ref) forestall.TakeoverFindings {
	result := prereq.Result{Blocker: prereq.Writable(ref.Dir), Warning: checkArtifact(ref.Spec.Process)}
	checkLaunch := func(port int) (err error) {
		if ref.Spec.Process.Image == "" {
			return d.checkLaunch(ref, port)
		}
		err, result.Warning = d.checkImage(ctx, ref)
		return err
	}
	if ref.Role == forestall.RoleNone {
		result.Start = cmp.Or(checkLaunch(0), prereq.Port(ref.Host, ref.Spec.Process.Port))
		return result.Findings()
	}
	r, _, err := stateFile.Observe(ref)
	result.Blocker, result.Start = cmp.Or(err, result.Blocker), checkLaunch(r.Port)
	if result.Running = r.alive(); !result.Running && result.Start == nil {
		result.Start = d.checkPort(ref, r)
	}
	return result.Findings()
}

// checkPort returns an error if a foreign process has the port of a stopped standby. The
// standby's own processes have either just been started, or are killed by the next start.
func (d *Driver) checkPort(ref drivers.Ref, r record) error {
	inUse := prereq.Port(ref.Host, cmp.Or(ref.Spec.Process.Port, r.Port))
	if inUse == nil {
		return nil
	}
	if _, own, _ := d.listProcesses(ref); len(own) > 0 {
		return nil
	}
	return inUse
}

// perInstance matches the variables whose values are unknown until an instance exists.
var perInstance = regexp.MustCompile(`\$\{(resource|data|port|metrics_port|address|source)\}`)

// checkLaunch returns an error if launch would fail.
func (d *Driver) checkLaunch(ref drivers.Ref, port int) error {
	spec := ref.Spec.Process
	args, env, account, err := invocation(ref, port)
	if err != nil {
		return err
	}
	if i := slices.IndexFunc(spec.Command, perInstance.MatchString); i >= 0 && ref.Role == forestall.RoleNone {
		args = args[:i]
	}
	searchPath := ""
	for _, variable := range env {
		if value, ok := strings.CutPrefix(variable, "PATH="); ok {
			searchPath = value
		}
	}
	if len(args) > 0 {
		err = prereq.Field("process.command", prereq.Command(account, args, searchPath))
	}
	return cmp.Or(err, prereq.Reachable(account, ref.Dir), checkOpenFiles(uint64(spec.Limits.OpenFiles)), prereq.Writable(d.cfg.Cgroup))
}

// checkOpenFiles returns an error if the launcher could not set that limit.
func checkOpenFiles(want uint64) error {
	var limit unix.Rlimit
	if unix.Getrlimit(unix.RLIMIT_NOFILE, &limit) != nil || want <= limit.Max {
		return nil
	}
	var sets [2]unix.CapUserData
	if unix.Capget(&unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}, &sets[0]) == nil && sets[0].Effective&(1<<unix.CAP_SYS_RESOURCE) == 0 {
		return fmt.Errorf("process.limits.open_files is above the agent's limit of %d; lower it, or raise the agent's LimitNOFILE", limit.Max)
	}
	text, _ := os.ReadFile("/proc/sys/fs/nr_open")
	if most, err := strconv.ParseUint(strings.TrimSpace(string(text)), 10, 64); err == nil && want > most {
		return fmt.Errorf("process.limits.open_files is above the kernel's limit of %d; lower it, or raise fs.nr_open", most)
	}
	return nil
}

// checkArtifact returns an error if no file name begins with an absolute artifact. Unless the
// program or script is part of the artifact, that is only a warning: the command may download it.
func checkArtifact(spec *forestall.ProcessSpec) error {
	if !filepath.IsAbs(spec.Artifact) || !spec.NamesArtifact() {
		return nil
	}
	if matches, _ := filepath.Glob(spec.Artifact + "*"); len(matches) > 0 { // as in ${artifact}.jar
		return nil
	}
	return prereq.Field("process.artifact", prereq.Readable(owned.Account{}, spec.Artifact))
}
