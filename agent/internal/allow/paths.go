package allow

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// allowsPath reports whether patterns cover an absolute path, both as it is written and
// after its symbolic links are followed.
func allowsPath(patterns []string, path string) bool {
	if !isFinalPath(path) {
		return false
	}
	path = filepath.Clean(path)
	if !slices.ContainsFunc(patterns, func(p string) bool { return covers(p, path) }) {
		return false
	}
	final := followLinks(path, maxLinks)
	return slices.ContainsFunc(patterns, func(p string) bool { return covers(p, final) || covers(followLinks(p, maxLinks), final) })
}

// Watchable returns a path below a resource's directory, or "" if the workload has replaced it
// with a link to something that allow.files forbids.
func (p Policy) Watchable(dir, path string) string {
	if p.Lists.Files == nil {
		return path
	}
	target := followLinks(path, maxLinks)
	if strings.HasPrefix(target, followLinks(dir, maxLinks)+"/") || allowsPath(p.Lists.Files, target) {
		return path
	}
	return ""
}

// isFinalPath reports whether path depends on no working directory, variable or parent.
func isFinalPath(path string) bool {
	return filepath.IsAbs(path) && !strings.Contains(path, "$") && !slices.Contains(strings.Split(path, "/"), "..")
}

// covers reports whether pattern matches path or one of its directories.
func covers(pattern, path string) bool {
	for pattern = filepath.Clean(pattern); ; path = filepath.Dir(path) {
		if ok, _ := filepath.Match(pattern, path); ok || path == filepath.Dir(path) {
			return ok
		}
	}
}

// maxLinks is the number of links that Linux follows in one path.
const maxLinks = 40

// followLinks is like filepath.EvalSymlinks for a path that may not exist yet.
func followLinks(path string, links int) string {
	done, rest := "/", strings.Split(path, "/")
	for i, name := range rest {
		next := filepath.Join(done, name)
		if target, err := os.Readlink(next); err == nil && links > 0 {
			if !filepath.IsAbs(target) {
				target = done + "/" + target
			}
			return followLinks(target+"/"+strings.Join(rest[i+1:], "/"), links-1)
		}
		done = next
	}
	return done
}
