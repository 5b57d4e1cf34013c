package rpc

import (
	"context"
	"fmt"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
)

// KeptFilesLive is a Live that lists files which may have no other copy.
type KeptFilesLive interface {
	// KeptFilesOf also returns a warning if a replacement would lack the files of the group's instances.
	KeptFilesOf(forestall.Group) (_ []*forestallpb.KeptFiles, warning string)
	KeptFilesOn(forestall.NodeID) []*forestallpb.KeptFiles
}

// KeptFilesBackend is a Backend that can delete such files.
type KeptFilesBackend interface {
	// DiscardKeptFiles returns when the node's agent has deleted them.
	DiscardKeptFiles(ctx context.Context, w Write, node forestall.NodeID, id string) (*forestallpb.KeptFiles, error)
}

func (p *controlPlane) DiscardKeptFiles(ctx context.Context, r *forestallpb.DiscardKeptFilesRequest) (*forestallpb.DiscardKeptFilesResponse, error) {
	w, err := write(ctx, r)
	if err != nil {
		return nil, err
	}
	b, ok := p.backend.(KeptFilesBackend)
	if !ok {
		return nil, fmt.Errorf("discard %s: %w: this server has no agents; delete the files manually", r.GetId(), forestall.ErrRefused)
	}
	files, err := b.DiscardKeptFiles(ctx, w, forestall.NodeID(r.GetNode()), r.GetId())
	return &forestallpb.DiscardKeptFilesResponse{Files: files}, err
}
