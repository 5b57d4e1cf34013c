package proxy

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/forestall/forestall/api/forestall"
)

// site is a route on a port, with the settings that Run has last applied.
type site struct {
	rt     *route
	listen *forestall.ListenSpec
}

func (s site) canShareWith(other site) bool {
	return len(s.listen.Hosts) > 0 && len(other.listen.Hosts) > 0 && s.listen.Mode() == other.listen.Mode()
}

// siteTable selects a site by host name and path. It is immutable.
type siteTable struct {
	all     []site
	byName  map[string][]pathRule // by canonical entry of listen.hosts; empty if one site has the port to itself
	proxies forestall.ListenSpec  // only TrustedProxies, of all sites
}

// pathRule is a canonical entry of listen.paths. Those of one name are sorted, so that a longer prefix comes later.
type pathRule struct {
	prefix string
	site
}

func (r pathRule) matches(path string) bool {
	rest, found := strings.CutPrefix(path, strings.TrimSuffix(r.prefix, "/"))
	return found && (rest == "" || rest[0] == '/')
}

func findRule(rules []pathRule, prefix string) (int, bool) {
	return slices.BinarySearchFunc(rules, prefix, func(r pathRule, prefix string) int { return strings.Compare(r.prefix, prefix) })
}

// newSiteTable indexes sites. Servers reject duplicate names, but routes arrive one at a time.
// A name therefore stays with its site in previous for as long as that site lists it.
func newSiteTable(sites []site, previous map[string][]pathRule) *siteTable {
	t := &siteTable{all: sites, byName: map[string][]pathRule{}}
	var proxies []string
	for _, s := range sites {
		proxies = append(proxies, s.listen.TrustedProxies...)
		for _, name := range s.listen.Hosts {
			name = forestall.CanonicalHost(name)
			for _, prefix := range s.listen.Prefixes() {
				if i, taken := findRule(t.byName[name], prefix); !taken {
					t.byName[name] = slices.Insert(t.byName[name], i, pathRule{prefix, s})
				} else if k, had := findRule(previous[name], prefix); had && previous[name][k].rt == s.rt {
					t.byName[name][i].site = s
				}
			}
		}
	}
	slices.Sort(proxies)
	t.proxies.TrustedProxies = slices.Compact(proxies)
	return t
}

func (t *siteTable) without(rt *route) []site {
	return slices.DeleteFunc(slices.Clone(t.all), func(s site) bool { return s.rt == rt })
}

// listenOf returns the settings of rt, which must be in the table.
func (t *siteTable) listenOf(rt *route) *forestall.ListenSpec {
	return t.all[slices.IndexFunc(t.all, func(s site) bool { return s.rt == rt })].listen
}

func (t *siteTable) usesNames() bool { return len(t.byName) > 0 }

// needsName reports whether the result of find depends on the name.
func (t *siteTable) needsName() bool {
	_, catchAll := t.byName["*"]
	return t.usesNames() && (len(t.all) > 1 || !catchAll)
}

// anyTrusts reports whether peer is a trusted proxy of at least one site.
func (t *siteTable) anyTrusts(peer netip.Addr) bool { return t.proxies.Trusts(peer) }

// group returns the port's group, or "" if it has several.
func (t *siteTable) group() forestall.GroupID {
	if len(t.all) > 1 {
		return ""
	}
	return t.all[0].rt.group
}

// maxHostName is the length of the longest DNS name. It bounds the search for a wildcard.
const maxHostName = 253

// anyPath makes find return the first site of a name.
const anyPath = ""

// find returns the site with the most specific entry for host, which may have a port, and then for path.
func (t *siteTable) find(host, path string) (site, bool) {
	if !t.usesNames() {
		return t.all[0], true
	}
	name, _, _ := strings.Cut(host, ":") // an IPv6 literal matches only "*"
	name = forestall.CanonicalHost(name)
	canonical := forestall.CanonicalPath(path)
	lookUp := func(name string) (site, bool) {
		for i, r := range slices.Backward(t.byName[name]) {
			if r.matches(canonical) || path == anyPath && i == 0 {
				return r.site, true
			}
		}
		return site{}, false
	}
	s, found := lookUp(name)
	for !found && name != "" && len(name) <= maxHostName {
		_, name, _ = strings.Cut(name, ".")
		s, found = lookUp("*." + name)
	}
	if !found {
		s, found = lookUp("*")
	}
	return s, found
}

// conflict returns an error if another site serves one of the names of s.
func (t *siteTable) conflict(s site) error {
	for _, name := range s.listen.Hosts {
		rules := t.byName[forestall.CanonicalHost(name)]
		for _, prefix := range s.listen.Prefixes() {
			if i, ok := findRule(rules, prefix); ok && rules[i].rt != s.rt {
				return fmt.Errorf("listen.hosts: group %s already serves %s; remove the name from one of the groups", rules[i].rt.group, strings.TrimSuffix(name+prefix, "/"))
			}
		}
	}
	return nil
}
