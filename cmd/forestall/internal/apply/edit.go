package apply

import (
	"context"
	"crypto/rand"

	"github.com/forestall/forestall/api/client"
	"github.com/forestall/forestall/api/forestallpb"
)

// editSpec applies a group's stored spec after edit has changed it. It starts from the group's
// document, because the other reads redact secrets. A concurrent change makes it fail.
func editSpec(ctx context.Context, c *client.Client, id string, edit func(*forestallpb.GroupSpec) error) (*forestallpb.ApplyGroupResponse, error) {
	document, err := c.Console.GetGroupDocument(ctx, &forestallpb.GetGroupDocumentRequest{Id: id})
	if err != nil {
		return nil, err
	}
	parsed, err := c.Console.ParseGroupDocument(ctx, &forestallpb.ParseGroupDocumentRequest{Yaml: document.GetYaml()})
	if err != nil {
		return nil, err
	}
	if err := edit(parsed.GetSpec()); err != nil {
		return nil, err
	}
	return c.ApplyGroup(ctx, &forestallpb.ApplyGroupRequest{Spec: parsed.GetSpec(), Etag: document.GetEtag(), RequestId: rand.Text()})
}

// Again applies a group's stored spec. That changes nothing, unless it ends the delay before a failed step is retried.
func Again(ctx context.Context, c *client.Client, id string) (*forestallpb.ApplyGroupResponse, error) {
	return editSpec(ctx, c, id, func(*forestallpb.GroupSpec) error { return nil })
}
