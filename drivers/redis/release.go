package redis

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"strconv"
	"strings"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/drivers/internal/standalone"
	"github.com/forestall/forestall/drivers/owned"
	"github.com/forestall/forestall/internal/file/durable"
)

// Release implements drivers.Releaser. The server keeps running, and systemd restarts it in its role. A replica
// that is not connected may have data that its source lacks, so it restarts read-only and without replicating.
func (d *Driver) Release(ctx context.Context, ref drivers.Ref) (drivers.Result, error) {
	if !Owns(ref.Dir) {
		return drivers.Result{Message: "already released"}, nil
	}
	r, err := stateFile.Admit(ref)
	if err != nil {
		return drivers.Result{}, ref.Wrap("release", err)
	}
	message, err := d.release(ctx, ref, dirOf(ref.Dir), r)
	return drivers.Result{Address: r.Address(ref.Host), Message: message}, ref.Wrap("release", err)
}

func (d *Driver) release(ctx context.Context, ref drivers.Ref, p resourceDir, r record) (string, error) {
	switch {
	case r.Writer && ref.Role == forestall.RoleStandby: // it was replaced while its host was down
		if err := Stop(ctx, ref.Dir); err != nil {
			return "", err
		}
		r.Writer, r.Fenced = false, true
	case r.Fenced && ref.Role == forestall.RoleWriter: // the primary of a stopped group
		r.Writer, r.Fenced = true, false
	}
	linked := false
	if r.Source != "" {
		if err := stateFile.Edit(p.Place, new(r), func(r *record) { r.Released = true }); err != nil {
			return "", err
		}
		linked, _ = releaseLogin(ctx, ref, p) // a stopped or unresponsive server must not block a release
	}
	if r.Adopted != nil {
		return d.releaseAdopted(ctx, ref, p, r)
	}
	if adoptionRefused(ref, r) {
		return "the server was not changed", errors.Join(removeScratch(ctx, resourceDir{p.Drill()}), stateFile.Remove(p.Place))
	}
	note := "; it restarts read-only and without replicating, until you edit " + p.conf()
	if r.Writer || linked {
		if err := writeReleasedConf(ref, p, r); err != nil {
			return "", err
		}
		note = "; its settings are in " + p.conf()
		if err := restoreDefaultUser(ctx, ref, p); err != nil { // a stopped or unresponsive server must not block a release
			note += "; its user default gets all commands at the next start"
		}
	}
	message, err := handOver(ctx, ref, p, r)
	if err != nil {
		return "", err
	}
	return message + note, durable.Remove(p.At(string(stateFile)))
}

// restoreDefaultUser gives the user of client_password_file all commands, as requirepass does. The operator
// may have no other password, because generated secrets are deleted with their group.
func restoreDefaultUser(ctx context.Context, ref drivers.Ref, p resourceDir) error {
	if ref.Spec.Redis.ClientPasswordFile == "" {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	c, err := connectLocal(ctx, ref, p)
	if err != nil {
		return err
	}
	defer c.Close()
	return run(ctx, c, []string{"ACL", "SETUSER", "default", "+@all"})
}

// writeReleasedConf replaces the write block in redis.conf with the server's role.
func writeReleasedConf(ref drivers.Ref, p resourceDir, r record) error {
	a, err := owned.AccountOf(ref.Spec.Redis.OSUser, defaultOSUser)
	if err != nil {
		return err
	}
	r.AgentPassword, r.Released = "", true
	text, err := configuration(ref, p, r, false)
	if last, _ := os.ReadFile(p.conf()); err != nil && strings.HasSuffix(string(last), writeBlock) { // a password file is gone
		text, err = strings.TrimSuffix(string(last), writeBlock), nil
	}
	if err != nil {
		return err
	}
	text += minReplicas + " " + wantedMinReplicas(ref) + "\n"
	if !r.Writer {
		secret, err := password(ref.Spec.Redis.PasswordFile)
		if err != nil {
			return err
		}
		host, port, _ := net.SplitHostPort(r.Source) // the server is connected to it
		text += fmt.Sprintf("replicaof %s %s\nmasteruser %s\nmasterauth %s\n", strconv.Quote(host), port, adminUser, strconv.Quote(secret))
	}
	return p.configure(a, text)
}

// handOver ends the guardian's supervision of the server, and lets systemd supervise it.
func handOver(ctx context.Context, ref drivers.Ref, p resourceDir, r record) (string, error) {
	a, err := owned.AccountOf(ref.Spec.Redis.OSUser, defaultOSUser)
	if err == nil && ref.LetGo != nil {
		err = ref.LetGo(ctx)
	}
	if err != nil {
		return "", err
	}
	service := standalone.Service{
		Ref: ref, Role: standalone.Standby, Address: r.Address(ref.Host), Data: p.Data(), Members: p.members,
		Command: []string{ref.Spec.Redis.Server, p.conf()}, Account: a,
	}
	service.Main, _ = p.server()
	if ad := r.Adopted; ad != nil {
		service.Data, service.Unit = ad.Data, cmp.Or(ad.Unit, standalone.UnitOf(ctx, service.Main.PID))
		service.Command = []string{ref.Spec.Redis.Server, ad.Config, "--daemonize", "no", "--supervised", "no"}
	}
	switch {
	case r.Writer, r.adoptionPending() && r.Adopted.Source == "":
		service.Role = standalone.Primary
	case r.Fenced:
		service.Role = standalone.Former
	}
	return standalone.HandOver(ctx, service)
}
