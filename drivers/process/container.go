package process

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"syscall"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/drivers/internal/engine"
	"github.com/forestall/forestall/drivers/owned"
	"github.com/forestall/forestall/internal/host/procset"
)

// container describes the container of an instance's last start.
type container struct {
	ID         string         `json:"id"`
	Name       string         `json:"name"`
	Port       int            `json:"port,omitempty"` // inside its own network; 0 if nothing is published
	StopSignal syscall.Signal `json:"stop_signal"`
}

// launchContainer starts the instance's container through the gate that start has opened.
func (d *Driver) launchContainer(ctx context.Context, ref drivers.Ref, r record) (err error) {
	p := owned.PlaceOf(ref.Dir)
	defer func() {
		if err != nil { // a start that was interrupted may still succeed
			brief, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanUpWithin)
			defer cancel()
			err = errors.Join(err, d.target(ref).stop(brief, 0))
			d.engine.Tidy()
		}
	}()
	image, err := d.ensureImage(ctx, ref)
	if err != nil {
		return err
	}
	c := container{Name: engine.Name(string(ref.Resource), r.Launch)}
	if c.StopSignal, err = image.StopSignal(); err != nil {
		return err
	}
	if c.Port, err = innerPort(ref.Spec, image, r.Port); err != nil {
		return err
	}
	if err := d.prepareData(ctx, ref, image); err != nil {
		return err
	}
	ports, err := publishedPorts(ctx, ref, r.Port, c.Port)
	if err != nil {
		return err
	}
	var relayed []publishedPort
	if ref.Spec.Process.Container.Publish == forestall.PublishRelay {
		ports, relayed = nil, ports
	}
	env, args, err := containerOptions(ref, image.ID, r.Port, c.Port, ports)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(p.Log(), 0o700); err != nil {
		return err
	}
	for _, name := range streams { // Watch copies what is newer than these files
		f, err := p.OpenLog(name)
		if err != nil {
			return err
		}
		_ = f.Close()
	}
	if ref.MayWrite != nil { // the lease may have expired before the gate was opened
		if err := ref.MayWrite(ctx); err != nil {
			return err
		}
	}
	removeGroup(d.group(ref.Resource)) // that of an earlier command would be frozen instead of the container
	if ref.Spec.ScratchData || ref.DiscardData {
		args = append([]string{engine.ScratchOption}, args...)
	}
	started, first, err := d.engine.Start(ctx, engine.Launch{
		Dir: ref.Dir, Name: c.Name, Token: r.Launch, Env: append(env, p.Marker()), Args: append([]string{"--pull=never"}, args...),
	})
	c.ID = started.ID
	if err != nil && ref.Spec.Process.Limits.Memory > 0 && !hasMemoryController() {
		return fmt.Errorf("%w; without a memory controller, process.limits.memory also limits the runtime, so try a higher one", err)
	} else if err != nil {
		return err
	}
	token := r.Launch
	r.Container, r.PID, r.Start = c, first.PID, first.Start
	if d.watchContainer(ref, r); first.PID == 0 {
		d.engine.Await(ctx, c.ID)
		return fmt.Errorf("the container exited during startup%s; %s", d.exitSuffix(ref.Resource), lastOutput(ref, r))
	}
	if err := d.startRelay(first, started.IP(), relayed); err != nil {
		return fmt.Errorf("publish the container's port: %w", err)
	}
	_, err = change(ctx, ref, func(r *record) error {
		if r.Launch != token {
			return errStartCanceled
		}
		r.Container, r.PID, r.Start, r.Boot = c, first.PID, first.Start, procset.BootID()
		return nil
	})
	if err == nil && ref.Spec.WriterPolicy == forestall.Single {
		d.servers.Starting(ctx, d.instance(ref, r), first)
	}
	return err
}

// watchContainer copies the output of the instance's container, if it has one, and records its exit status.
func (d *Driver) watchContainer(ref drivers.Ref, r record) {
	if id, dir, resource := r.Container.ID, ref.Dir, ref.Resource; id != "" {
		d.engine.Watch(id, r.mainProcess(), owned.PlaceOf(dir), func(how string) {
			if engine.SlotOf(dir).ID() == id {
				d.watch.SetExit(resource, how)
			}
		})
	}
}

// removeContainers removes the instance's containers that have ended, which frees their ports. What the
// engine does not remove in time is removed in the background.
func (d *Driver) removeContainers(ctx context.Context, ref drivers.Ref) {
	if id := engine.SlotOf(ref.Dir).ID(); id != "" {
		ctx, cancel := context.WithTimeout(ctx, cleanUpWithin)
		defer cancel()
		d.engine.Await(ctx, id)
		_, _ = d.engine.Sweep(ctx, ref.Dir)
		d.engine.Tidy()
	}
}

// checkListening returns an error unless a container with a published port listens on it. The relay and
// Docker's proxy accept connections before that.
func (r record) checkListening() error {
	port := r.Container.Port
	if port == 0 {
		return nil
	}
	var bound []netip.AddrPort
	err := r.mainProcess().EachTCP(func(s procset.TCPSocket) bool {
		if s.Listening {
			bound = append(bound, s.Local)
		}
		return s.Listening // listeners come first
	})
	remedy := "set process.container.port"
	for _, address := range bound {
		if int(address.Port()) == port && !address.Addr().IsLoopback() {
			return nil
		} else if int(address.Port()) == port {
			remedy = "make it listen on 0.0.0.0"
		}
	}
	if errors.Is(err, os.ErrPermission) {
		return nil
	} else if len(bound) == 0 {
		return fmt.Errorf("the container does not listen on port %d", port)
	}
	return fmt.Errorf("the container listens on %v, but must accept connections on port %d; %s", bound, port, remedy)
}
