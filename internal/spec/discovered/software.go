package discovered

import (
	"fmt"
	"slices"

	"github.com/forestall/forestall/api/forestall"
)

// Software is a database product at one of its usual locations.
type Software struct {
	Type    string
	Product string // such as PostgreSQL 17
	Path    string // the value of postgres.bin_dir, mysql.server or redis.server
	OSUser  string // if it is not the driver's default
	// Packages is the argument of apt install.
	Packages string
	// needs lists the files that must exist, and conflicts one that shows another product.
	needs     []string
	conflicts string
}

// catalog lists the software that agents look for, the preferred one of each type first. Agents report
// only which of its files exist, so they cannot put another program into a spec.
var catalog = func() (all []Software) {
	postgres := func(product, dir, packages string) {
		all = append(all, Software{Type: Postgres, Product: product, Path: dir, Packages: packages, needs: []string{dir + "/postgres", dir + "/initdb"}})
	}
	for major := 18; major >= 15; major-- {
		for _, dir := range []string{"/usr/lib/postgresql/%d/bin", "/usr/pgsql-%d/bin"} {
			postgres(fmt.Sprintf("PostgreSQL %d", major), fmt.Sprintf(dir, major), fmt.Sprintf("postgresql-%d", major))
		}
	}
	postgres("PostgreSQL", "/usr/local/pgsql/bin", "postgresql")
	postgres("PostgreSQL", "/usr/bin", "postgresql")
	for _, dir := range []string{"/usr/sbin", "/usr/libexec"} {
		all = append(all,
			Software{Type: MySQL, Product: "MariaDB", Path: dir + "/mariadbd", Packages: "mariadb-server mariadb-backup", needs: []string{dir + "/mariadbd", "/usr/bin/mariadb-backup"}},
			Software{Type: MySQL, Product: "MySQL", Path: dir + "/mysqld", Packages: "mysql-server", needs: []string{dir + "/mysqld"}, conflicts: dir + "/mariadbd"})
	}
	return append(all,
		Software{Type: Redis, Product: "Redis", Path: "/usr/bin/redis-server", Packages: "redis-server", needs: []string{"/usr/bin/redis-server"}},
		Software{Type: Redis, Product: "Valkey", Path: "/usr/bin/valkey-server", OSUser: "valkey", Packages: "valkey-server", needs: []string{"/usr/bin/valkey-server"}})
}()

// usualPackages is the argument of apt install if no host has a type of database.
var usualPackages = map[string]string{Postgres: "postgresql", MySQL: "mariadb-server mariadb-backup", Redis: "redis-server"}

// CatalogFiles returns the files whose existence an agent reports.
func CatalogFiles() (files []string) {
	for _, s := range catalog {
		files = append(files, s.needs...)
	}
	slices.Sort(files)
	return slices.Compact(files)
}

func (h Host) has(s Software) bool {
	return !slices.Contains(h.Files, s.conflicts) && !slices.ContainsFunc(s.needs, func(file string) bool { return !slices.Contains(h.Files, file) })
}

// commonSoftware returns the software of a type that the most hosts have, or false if none has any.
func commonSoftware(kind string, hosts []Host) (best Software, found bool) {
	most := 0
	for _, s := range catalog {
		if n := len(selectHosts(hosts, func(h Host) bool { return h.has(s) })); s.Type == kind && n > most {
			best, most = s, n
		}
	}
	return best, most > 0
}

// runningSoftware returns the software of a running database server.
func runningSoftware(f Finding) (Software, bool) {
	i := slices.IndexFunc(catalog, func(s Software) bool { return s.Type == f.Type && s.needs[0] == f.Program })
	if f.Type == Redis && slices.Contains([]string{"/usr/bin/redis-check-rdb", "/usr/bin/valkey-check-rdb"}, f.Program) { // Debian links the server to it
		f.Program = f.Program[:len(f.Program)-len("check-rdb")] + "server"
		return runningSoftware(f)
	}
	if i < 0 {
		return Software{}, false
	}
	return catalog[i], true
}

// programOf returns the field that selects the software of a database group, and its user. They are nil for other groups.
func programOf(spec *forestall.GroupSpec) (path, osUser *string) {
	switch {
	case spec.Driver == Postgres && spec.Postgres != nil:
		spec.Postgres = new(*spec.Postgres)
		return &spec.Postgres.BinDir, &spec.Postgres.OSUser
	case spec.Driver == MySQL && spec.MySQL != nil:
		spec.MySQL = new(*spec.MySQL)
		return &spec.MySQL.Server, &spec.MySQL.OSUser
	case spec.Driver == Redis && spec.Redis != nil:
		spec.Redis = new(*spec.Redis)
		return &spec.Redis.Server, &spec.Redis.OSUser
	}
	return nil, nil
}

func (s Software) setIn(spec forestall.GroupSpec) forestall.GroupSpec {
	path, osUser := programOf(&spec)
	if *path = s.Path; *osUser == "" {
		*osUser = s.OSUser
	}
	return spec
}

// OmitsSoftware reports whether spec is that of a database, and does not name its programs.
func OmitsSoftware(spec forestall.GroupSpec) bool {
	path, _ := programOf(&spec)
	return path != nil && *path == ""
}

// WithSoftware completes the spec of a new group for which OmitsSoftware is true. hosts are those on which the group
// may run. The spec stays as it is if no software is on more of them than the driver's default.
func WithSoftware(spec forestall.GroupSpec, hosts []Host) forestall.GroupSpec {
	standard := spec.WithDefaults()
	path, _ := programOf(&standard)
	s, found := commonSoftware(spec.Driver, hosts)
	suffices := func(h Host) bool {
		return slices.Contains(h.Files, *path) || slices.Contains(h.Files, *path+"/postgres")
	}
	found = found && len(selectHosts(hosts, func(h Host) bool { return h.has(s) })) > len(selectHosts(hosts, suffices))
	if adopt := spec.Capabilities().Adopt; adopt != nil && spec.Driver == Postgres { // only its own version can run the data
		for _, h := range hosts {
			for _, f := range h.Findings {
				if running, known := runningSoftware(f); known && h.Node.ID == adopt.Node && f.Type == Postgres && f.DataDir == adopt.DataDir {
					s, found = running, running.Path != *path
				}
			}
		}
	}
	if !found {
		return spec
	}
	return s.setIn(spec)
}

// KeepSoftware returns spec with the software that WithSoftware may have found for the stored one.
func KeepSoftware(stored, spec forestall.GroupSpec) forestall.GroupSpec {
	if path, _ := programOf(&stored); path != nil && stored.Driver == spec.Driver && OmitsSoftware(spec) {
		if i := slices.IndexFunc(catalog, func(s Software) bool { return s.Type == spec.Driver && s.Path == *path }); i >= 0 {
			s := catalog[i]
			if _, osUser := programOf(&stored); *osUser != s.OSUser {
				s.OSUser = ""
			}
			return s.setIn(spec)
		}
	}
	return spec
}
