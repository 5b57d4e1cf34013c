package allow

import (
	"fmt"
	"path/filepath"
	"strings"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/spec/specref"
)

// Resolve returns spec with the paths of its generated secrets on this node.
func (p Policy) Resolve(spec forestall.GroupSpec) forestall.GroupSpec {
	return specref.ResolveSecrets(spec, func(name string) string { return p.Secrets.Path(spec.ID, name) })
}

// secretOwner reports whether a file is in the directory of the generated secrets, and returns its group.
func (p Policy) secretOwner(ref specref.Ref) (_ forestall.GroupID, isSecret bool) {
	if ref.Kind != specref.File && ref.Kind != specref.Mount || p.Secrets == "" || !filepath.IsAbs(ref.Name) {
		return "", false
	}
	path, dir := filepath.Clean(ref.Name), string(p.Secrets)
	if p.Restricts() { // otherwise a spec can run anything anyway, and a path on a hung mount must not block the agent
		path, dir = followLinks(ref.Name, maxLinks), followLinks(dir, maxLinks)
	}
	inside, isSecret := strings.CutPrefix(path+"/", dir+"/")
	group, _, _ := strings.Cut(inside, "/")
	return forestall.GroupID(group), isSecret
}

// permitSecret accepts only the paths that Resolve returns. A link to one could later lead elsewhere.
func (p Policy) permitSecret(ref specref.Ref, owner forestall.GroupID) error {
	if owner != "" && owner == p.group && strings.HasSuffix(ref.Field, "password_file") && ref.Name == p.Secrets.Path(owner, filepath.Base(ref.Name)) {
		return nil
	}
	return fmt.Errorf("%s: %w: %s holds generated secrets; refer to one of this group's with secret:NAME, or use another file", ref.Field, forestall.ErrRefused, ref.Name)
}
