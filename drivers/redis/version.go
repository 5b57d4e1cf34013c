package redis

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers/owned"
	"github.com/forestall/forestall/internal/host/command"
	"github.com/forestall/forestall/internal/lazyregexp"
)

var errUnsupported = errors.New("supported versions are Redis 7 and 8, and Valkey 7 to 9")

// versionLine matches the output of --version. Valkey 7.2 prints no product name.
var versionLine = lazyregexp.New(`(?m)^(Redis server|Valkey server|Server) v=((\d+)\.\S+)`)

// installed is the cached --version output of one program file.
type installed struct {
	file   fs.FileInfo
	output string
}

// version returns the version of redis.server, or an error if it is not supported.
func (d *Driver) version(spec *forestall.RedisSpec) (string, error) {
	file, err := os.Stat(spec.Server)
	if err != nil {
		return "", fmt.Errorf("redis.server: %w", err)
	}
	cached, _ := d.versions.Load(spec.Server)
	if v, ok := cached.(installed); ok && os.SameFile(v.file, file) && v.file.ModTime().Equal(file.ModTime()) {
		return parseVersion(v.output)
	}
	a, err := owned.AccountOf(spec.OSUser, defaultOSUser)
	if err != nil {
		return "", fmt.Errorf("redis.os_user: %w", err)
	}
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	cmd, out := command.New(ctx, []string{spec.Server, "--version"}), command.Output{Most: 1 << 10}
	cmd.Stdout, cmd.Stderr, cmd.SysProcAttr, cmd.Dir, cmd.Env = &out, &out, a.Attributes(), "/", []string{"PATH=/usr/bin:/bin"}
	cmd.WaitDelay = 5 * time.Second
	if err := cmd.Run(); err != nil {
		return "", fmt.Errorf("%s --version: %w: %q", spec.Server, err, out.String())
	}
	d.versions.Store(spec.Server, installed{file, out.String()})
	return parseVersion(out.String())
}

func parseVersion(output string) (string, error) {
	m := versionLine.FindStringSubmatch(output)
	if m == nil {
		return "", fmt.Errorf("unknown server version %.60q; %w", output, errUnsupported)
	}
	product, majors := "Valkey", []string{"7", "8", "9"}
	if m[1] == "Redis server" {
		product, majors = "Redis", []string{"7", "8"}
	}
	if !slices.Contains(majors, m[3]) {
		return "", fmt.Errorf("%s %s is not supported; %w", product, m[2], errUnsupported)
	}
	return m[2], nil
}
