package forestall

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
)

// secretPrefix marks a generated secret in a field that otherwise holds an absolute path.
const secretPrefix = "secret:"

// SecretRef returns the value of a password_file field that refers to a generated secret.
// Names are local to a group, so a spec cannot refer to the secrets of another group.
func SecretRef(name string) string { return secretPrefix + name }

// SecretName returns the name of the generated secret that a password_file field refers to.
// It returns false for a path.
func SecretName(passwordFile string) (string, bool) {
	return strings.CutPrefix(passwordFile, secretPrefix)
}

// CheckSecretName returns a *FieldError unless name is valid for a generated secret.
func CheckSecretName(field, name string) error {
	if CheckName(field, strings.ReplaceAll(name, "_", "-")) != nil {
		return &FieldError{Field: field, Value: name, Remedy: secretNameRemedy}
	}
	return nil
}

const secretNameRemedy = "name the secret with 1 to 63 characters from a-z, 0-9, '-', '_' and '.', starting and ending with a letter or digit"

// Account is a database account whose password a group's driver manages.
type Account struct {
	// Field is the path of the spec field that holds PasswordFile.
	Field string
	User  string
	// Database is the database that the driver creates for the account, if any.
	Database string
	// PasswordFile is a path, or a reference to a generated secret.
	PasswordFile string
	// Client is true for the default account for applications.
	Client bool
	// Overlap names what accepts the previous password until a rotation is finished. It is empty if nothing does.
	Overlap string
}

// Values of Account.Overlap.
const (
	OverlapServers = "servers"
	OverlapRouters = "routers"
)

// SecretOverlap returns the Overlap that all accounts with a generated secret have in common.
func (s GroupSpec) SecretOverlap(name string) (overlap string) {
	for _, a := range s.Accounts() {
		if a.PasswordFile == SecretRef(name) {
			if overlap = a.Overlap; overlap == "" {
				break
			}
		}
	}
	return overlap
}

// Accounts returns the database accounts of the group. The first one is Forestall's own.
func (s GroupSpec) Accounts() []Account {
	if d := s.sectionDriver(); d != nil && d.accounts != nil {
		return d.accounts(s)
	}
	return nil
}

// ClientAccount returns the default account for applications, if the spec declares one.
func (s GroupSpec) ClientAccount() (Account, bool) {
	for _, a := range s.Accounts() {
		if a.Client {
			return a, true
		}
	}
	return Account{}, false
}

// SecretNames returns the sorted names of the generated secrets that the spec refers to.
func (s GroupSpec) SecretNames() (names []string) {
	for _, a := range s.Accounts() {
		if name, ok := SecretName(a.PasswordFile); ok {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// isPasswordSource reports whether a password_file field has an absolute path or refers to a
// secret. validateSecrets checks the secret's name.
func isPasswordSource(value string) bool {
	return strings.HasPrefix(value, "/") || strings.HasPrefix(value, secretPrefix)
}

func (s GroupSpec) validateSecrets(f *fieldChecker) {
	for _, a := range s.Accounts() {
		if name, ok := SecretName(a.PasswordFile); ok && CheckSecretName(a.Field, name) != nil {
			f.add(a.Field, a.PasswordFile, secretNameRemedy)
		}
	}
	for i, p := range s.Probes {
		if name, ok := SecretName(p.Options["password_file"]); ok && !slices.Contains(s.SecretNames(), name) {
			f.add(fmt.Sprintf("probes[%d].options.password_file", i), SecretRef(name), "use a secret that an account of this group has, or an absolute path")
		}
	}
}

// rejectSecrets returns an error for a group that spans datacenters. Each datacenter encrypts its
// secrets with its own keys.
func (s GroupSpec) rejectSecrets() error {
	for _, a := range s.Accounts() {
		if _, ok := SecretName(a.PasswordFile); ok {
			return &FieldError{Field: a.Field, Value: a.PasswordFile, Remedy: "use the path of a file on each node; a cross-site group cannot use generated secrets"}
		}
	}
	return nil
}

// sqlClient holds the client_* fields that the sections of SQL databases share.
type sqlClient struct{ section, passwordFile, user, database string }

func (c sqlClient) used() bool { return c.passwordFile+c.user+c.database != "" }

// after returns Forestall's own account, followed by the one for applications if it is declared.
func (c sqlClient) after(own Account, overlap string) []Account {
	if c.passwordFile == "" {
		return []Account{own}
	}
	user := cmp.Or(c.user, "app")
	return []Account{own, {
		Field: c.section + ".client_password_file", User: user, Database: cmp.Or(c.database, user), PasswordFile: c.passwordFile, Client: true, Overlap: overlap,
	}}
}

// validate checks the fields. reserved reports the names of the system's users and databases.
func (c sqlClient) validate(f *fieldChecker, own Account, maxLength int, reserved func(name string) bool) {
	switch field := c.section + ".client_password_file"; {
	case !c.used():
		return
	case c.passwordFile == "":
		f.missing(field, "set this to create the account for applications, for example to secret:app")
	case !isPasswordSource(c.passwordFile) || c.passwordFile == own.PasswordFile:
		f.add(field, c.passwordFile, "use secret:NAME or an absolute path, and not the value of "+own.Field)
	}
	for _, field := range [][2]string{{"client_user", c.user}, {"client_database", c.database}} {
		switch name := field[1]; {
		case name == "":
		case !PlainRole(name) || len(name) > maxLength:
			f.add(c.section+"."+field[0], name, fmt.Sprintf("use 1 to %d characters from a-z, 0-9 and '_', not starting with a digit", maxLength))
		case name == own.User || reserved(name):
			f.add(c.section+"."+field[0], name, "use another name: this one is reserved")
		}
	}
	if c.user == "" && own.User == "app" {
		f.missing(c.section+".client_user", "set this, because Forestall's own account has the default name app")
	}
}

func (s GroupSpec) postgresClient() sqlClient {
	return sqlClient{"postgres", s.Postgres.ClientPasswordFile, s.Postgres.ClientUser, s.Postgres.ClientDatabase}
}

func (s GroupSpec) postgresAccounts() []Account {
	own, overlap := Account{Field: "postgres.password_file", User: cmp.Or(s.Postgres.User, "forestall"), PasswordFile: s.Postgres.PasswordFile}, ""
	if backend := s.BackendTLS(); backend != "" && backend != BackendTLSDisable && s.Listen.TerminatesPostgresTLS() { // a role has only one password
		overlap = OverlapRouters
	}
	return s.postgresClient().after(own, overlap)
}

func (s GroupSpec) validatePostgresClient(f *fieldChecker) {
	s.postgresClient().validate(f, s.postgresAccounts()[0], 63, func(name string) bool {
		return strings.HasPrefix(name, "pg_") || slices.Contains([]string{"postgres", "template0", "template1", "public", "none"}, name)
	})
}

func (s GroupSpec) mysqlClient() sqlClient {
	return sqlClient{"mysql", s.MySQL.ClientPasswordFile, s.MySQL.ClientUser, s.MySQL.ClientDatabase}
}

func (s GroupSpec) mysqlAccounts() []Account {
	return s.mysqlClient().after(Account{Field: "mysql.password_file", User: "forestall", PasswordFile: s.MySQL.PasswordFile}, OverlapServers)
}

func (s GroupSpec) validateMySQLClient(f *fieldChecker) {
	s.mysqlClient().validate(f, s.mysqlAccounts()[0], 32, func(name string) bool {
		return strings.HasPrefix(name, "forestall") || slices.Contains([]string{"root", "mysql", "sys", "information_schema", "performance_schema"}, name)
	})
}

func (s GroupSpec) redisAccounts() []Account {
	all := []Account{{Field: "redis.password_file", User: "forestall", PasswordFile: s.Redis.PasswordFile}}
	if file := s.Redis.ClientPasswordFile; file != "" {
		all = append(all, Account{Field: "redis.client_password_file", User: "default", PasswordFile: file, Client: true, Overlap: OverlapServers})
	}
	for i, u := range s.Redis.Users {
		all = append(all, Account{Field: fmt.Sprintf("redis.users[%d].password_file", i), User: u.Name, PasswordFile: u.PasswordFile, Overlap: OverlapServers})
	}
	return all
}
