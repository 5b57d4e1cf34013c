package allow

import (
	"fmt"
	"slices"
	"strings"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/spec/specref"
)

// permitContainer checks an image, a mount or a privileged container. The engine acts as root, so a
// node that limits its workloads in other ways must list these explicitly.
func (p Policy) permitContainer(ref specref.Ref) error {
	var problem string
	switch l := p.Lists; {
	case ref.Kind == specref.Privileged && !l.Privileged:
		problem = "privileged containers; change the spec, or set allow.privileged: true in that node's agent configuration"
	case ref.Kind == specref.Image && (l.Images != nil || l.Programs != nil) &&
		!slices.ContainsFunc(l.Images, func(pattern string) bool { return covers(pattern, ref.Name) }):
		problem = "the image " + ref.Name + "; " + remedy(ref)
	case ref.Kind == specref.Mount && p.Restricts() && !allowsPath(l.Mounts, ref.Name):
		problem = "containers to mount " + ref.Name + "; " + remedy(ref)
	default:
		return nil
	}
	return fmt.Errorf("%s: %w: node %s does not allow %s", ref.Field, forestall.ErrRefused, p.Node, problem)
}

// isRepositoryPattern reports whether an entry of allow.images can match a repository.
func isRepositoryPattern(pattern string) bool {
	registry, rest, _ := strings.Cut(pattern, "/")
	return (strings.ContainsAny(registry, ".*") || registry == "localhost" || strings.Contains(registry, ":") && rest != "") && !strings.ContainsAny(rest, ":@")
}
