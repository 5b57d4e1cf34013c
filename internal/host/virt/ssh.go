package virt

import (
	"context"
	"errors"
	"net"
	"net/url"
	"os"
	"os/exec"
	"strings"
	"time"

	"github.com/forestall/forestall/internal/host/command"
)

// sshDialer tunnels through the ssh program, as virsh does, so that the same keys, host
// aliases and known hosts work for both.
type sshDialer struct {
	cmd    *exec.Cmd
	stderr *command.Output
	exited chan struct{}
}

func newSSHDialer(ctx context.Context, u *url.URL, keyFile, knownHosts string) (*sshDialer, error) {
	if u.Path != "/system" && u.Path != "/session" { // a remote shell interprets it
		return nil, errors.New("invalid libvirt URI; end it with /system or /session")
	}
	args := []string{"-T", "-e", "none", "-o", "BatchMode=yes", "-o", "ConnectTimeout=15"}
	for option, value := range map[string]string{"-p": u.Port(), "-l": u.User.Username(), "-i": keyFile, "-oUserKnownHostsFile=": knownHosts} {
		if value != "" {
			args = append(args, option+value)
		}
	}
	cmd := exec.CommandContext(ctx, "ssh", append(args, "--", u.Hostname(), "virt-ssh-helper", "qemu://"+u.Path)...)
	cmd.WaitDelay = time.Second
	return &sshDialer{cmd, &command.Output{Most: 1024}, make(chan struct{})}, nil
}

// Dial starts ssh, which exits when the connection is closed or the context ends.
func (d *sshDialer) Dial() (conn net.Conn, err error) {
	pair, err := socketPair()
	if err != nil {
		return nil, err
	}
	ours, theirs := os.NewFile(uintptr(pair[0]), "ssh"), os.NewFile(uintptr(pair[1]), "ssh")
	defer func() { err = errors.Join(err, ours.Close(), theirs.Close()) }()
	d.cmd.Stdin, d.cmd.Stdout, d.cmd.Stderr = theirs, theirs, d.stderr
	if err := d.cmd.Start(); err != nil {
		return nil, err
	}
	go func() { _ = d.cmd.Wait(); close(d.exited) }()
	return net.FileConn(ours)
}

// explain replaces the error of a broken tunnel with the message of ssh, if there is one.
func (d *sshDialer) explain(err error) error {
	select {
	case <-d.exited:
		if message := strings.Join(strings.Fields(d.stderr.String()), " "); message != "" {
			return errors.New(message)
		}
	case <-time.After(time.Second):
	}
	return err
}
