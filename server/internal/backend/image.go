package backend

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/spec/discovered"
	"github.com/forestall/forestall/server/fsm"
)

// maxImageNodes limits how many nodes are asked for an image in one call.
const maxImageNodes = 5

// ResolveImage implements rpc.Backend.
func (b *Backend) ResolveImage(ctx context.Context, spec forestall.GroupSpec, pull bool) (forestall.GroupSpec, error) {
	s := b.raft.State()
	stored, _ := s.Group(spec.ID)
	if spec.Process == nil || spec.WithDefaults().Validate() != nil {
		return spec, nil
	}
	was := cmp.Or(stored.Spec.Process, &forestall.ProcessSpec{})
	if (was.Image == "") != (spec.Process.Image == "") && was.Artifact != "" && len(s.ResourcesOf(spec.ID)) > 0 {
		return spec, &forestall.FieldError{Field: "process.image", Value: spec.Process.Image, Remedy: "a group with releases cannot switch between a command and an image; create another group"}
	}
	if spec = discovered.KeepImage(stored.Spec, spec); spec.Process.Image == "" || discovered.Pinned(spec.Process) {
		return spec, nil
	}
	p := *spec.Process
	if !slices.Contains([]string{"", p.Image, was.Artifact}, p.Artifact) {
		return spec, &forestall.FieldError{Field: "process.artifact", Value: p.Artifact, Remedy: "remove this field; process.image names the release"}
	}
	var err error
	if p.Artifact, spec.Process = p.Image, &p; pull {
		p.Artifact, err = b.pin(ctx, s, spec, "process.image")
	}
	return spec, err
}

// pin returns the artifact of spec with its digest. An active instance's node pulls it, so that a restart
// need not. An artifact that names its digest is accepted while no node is connected.
func (b *Backend) pin(ctx context.Context, s fsm.State, spec forestall.GroupSpec, field string) (string, error) {
	nodes := slices.DeleteFunc(hostsOf(s, spec), func(n forestall.Node) bool { return !b.replica.Agents.Connected(n.ID) })
	for _, r := range s.ResourcesOf(spec.ID) {
		if i := slices.IndexFunc(nodes, func(n forestall.Node) bool { return n.ID == r.Node }); i > 0 && r.IsActive() {
			nodes[0], nodes[i] = nodes[i], nodes[0]
		}
	}
	name, _, pinned := strings.Cut(spec.Process.Artifact, "@")
	if pinned && len(nodes) == 0 {
		return spec.Process.Artifact, nil
	}
	image, err := b.pull(ctx, s, nodes, spec, field)
	return name + "@" + image.Digest, err
}

// pinRollout gives the image of a new rollout its digest. A dry run pulls nothing.
func (b *Backend) pinRollout(ctx context.Context, s fsm.State, g forestall.Group, r *forestall.RolloutSpec, dryRun bool) (_ *forestall.RolloutSpec, err error) {
	if r == nil || g.Spec.Process == nil || g.Spec.Process.Image == "" || r.Validate() != nil {
		return r, nil
	}
	if g.Spec.Release() == "" {
		why := "it has a single writer"
		if g.Spec.WriterPolicy == forestall.Multi {
			why = "new instances would lack the files in ${data}, and scratch_data is not set"
		}
		return r, fmt.Errorf("rollout of %s: %w: %s; apply the new process.image, and run forestall group restart %[1]s", g.Spec.ID, forestall.ErrRefused, why)
	}
	if _, err := forestall.ParseImage(r.Artifact); err != nil {
		return r, &forestall.FieldError{Field: "rollout.artifact", Value: r.Artifact, Remedy: err.Error()}
	} else if dryRun {
		return r, nil
	}
	pinned := *r
	g.Spec.Process = new(g.Spec.Process.WithRelease(r.Artifact))
	pinned.Artifact, err = b.pin(ctx, s, g.Spec, "rollout.artifact")
	return &pinned, err
}

// pull has the first of the nodes that can run spec pull its image. Repeated calls choose the same node.
func (b *Backend) pull(ctx context.Context, s fsm.State, nodes []forestall.Node, spec forestall.GroupSpec, field string) (discovered.ImageState, error) {
	problem := ""
	for _, node := range nodes[:min(len(nodes), maxImageNodes)] {
		h := b.Inventories(ctx, s, []forestall.Node{node}, discovered.Query{Pull: &spec})[0]
		switch image := h.Image; {
		case image.Progress != "":
			return image, discovered.Progress(fmt.Sprintf("on %s: %.600s", node.ID, image.Progress))
		case image.Digest != "":
			if _, err := forestall.ParseImage("image@" + image.Digest); err == nil {
				return image, nil
			}
		}
		if h.Image.Problem != "" {
			problem = fmt.Sprintf("on %s: %.900s", node.ID, h.Image.Problem)
			break
		}
		problem = cmp.Or(problem, fmt.Sprintf("on %s: %.900s", node.ID, cmp.Or(h.Problem, "its agent cannot run containers; upgrade it")))
	}
	remedy := cmp.Or(problem, "no node of the group is connected, so the tag cannot be resolved; connect one, or add the digest, as in NAME@sha256:DIGEST")
	return discovered.ImageState{}, &forestall.FieldError{Field: field, Value: cmp.Or(spec.Process.Artifact, spec.Process.Image), Remedy: remedy}
}
