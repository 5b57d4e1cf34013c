package forestall

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
)

// ProbeType is what a type of probe can be told and asked. It stands here, apart
// from the code that probes, because servers refuse a wrong group file and have
// no probes (docs/adr/0240).
type ProbeType struct {
	Options map[string]ProbeOption
	// Subjects are what can be expected something of, besides took. One that ends
	// in a colon goes on with a name: header:Server.
	Subjects []string
}

// ProbeOption is one entry of ProbeSpec.Options.
type ProbeOption struct {
	Needed bool
	Form   string // a regular expression for the whole value
	Remedy string // what to use instead of a value without that form
}

// ProbeTypes are all types of probes. Each has a package below probes/ and a line
// in cmd/agent/probes.go.
func ProbeTypes() map[string]ProbeType {
	var (
		port   = ProbeOption{Form: `[1-9][0-9]{0,4}`, Remedy: "use a port, such as 8443; without it the resource's own is asked"}
		file   = ProbeOption{Form: `/.+`, Remedy: "use the absolute path of a file on the nodes that probe"}
		text   = ProbeOption{Form: `.+`, Remedy: "give a text, or leave it out"}
		secure = ProbeOption{Form: `verify|any`, Remedy: "use verify, or any for whatever certificate; without it nothing is encrypted"}
		name   = ProbeOption{Form: `[A-Za-z0-9_.:-]+`, Remedy: "use the name that the certificate is to have; without it that is the resource's host"}
	)
	needed := func(o ProbeOption, remedy string) ProbeOption {
		o.Needed, o.Remedy = true, remedy
		return o
	}
	encrypted := func(more map[string]ProbeOption) map[string]ProbeOption {
		all := map[string]ProbeOption{"port": port, "tls": secure, "server_name": name, "ca_file": file}
		maps.Copy(all, more)
		return all
	}
	return map[string]ProbeType{
		"http": {Options: encrypted(map[string]ProbeOption{
			"host": {Form: `[][A-Za-z0-9_.:-]+`, Remedy: "use the value of the Host header, such as shop.example.org; the default is server_name, or else the resource's address"},
		}), Subjects: []string{"status", "body", "header:", "json:"}},
		"tcp":  {Options: map[string]ProbeOption{"port": port}},
		"exec": {Subjects: []string{"perf:"}},
		"grpc": {Options: encrypted(map[string]ProbeOption{"service": text})},
		"tls":  {Options: encrypted(nil)},
		"dns": {Options: map[string]ProbeOption{
			"port": port,
			"name": needed(text, "give the name to ask for, such as shop.example.org"),
			"type": {Form: `A|AAAA|CNAME|MX|NS|PTR|SOA|SRV|TXT`, Remedy: "use A (default), AAAA, CNAME, MX, NS, PTR, SOA, SRV or TXT"},
		}, Subjects: []string{"answer", "ttl"}},
		"icmp": {},
		"mysql": {Options: encrypted(map[string]ProbeOption{
			"user": needed(text, "give the user to log in as"), "password_file": file, "database": text, "query": text,
		}), Subjects: []string{"result"}},
		"smtp": {Options: encrypted(map[string]ProbeOption{
			"from": {Form: `[^\s<>]+@[^\s<>]+`, Remedy: "use an address, such as probe@example.org"},
			"to":   {Needed: true, Form: `[^\s<>]+@[^\s<>]+`, Remedy: "give an address that it accepts mail for, such as postmaster@example.org; none is sent"},
		})},
		"snmp": {Options: map[string]ProbeOption{
			"port":             port,
			"oid":              {Needed: true, Form: `\.?[0-9]+(\.[0-9]+){1,127}`, Remedy: "give the number of the object, such as 1.3.6.1.2.1.1.3.0 (uptime)"},
			"community_file":   file,
			"user":             text,
			"auth_file":        file,
			"privacy_file":     file,
			"auth_protocol":    {Form: `MD5|SHA|SHA224|SHA256|SHA384|SHA512`, Remedy: "use SHA256 (default), SHA, SHA224, SHA384, SHA512 or MD5"},
			"privacy_protocol": {Form: `DES|AES|AES192|AES256|AES192C|AES256C`, Remedy: "use AES (default), AES192, AES256, AES192C, AES256C or DES"},
		}, Subjects: []string{"value"}},
		"postgres": {},
		"redis":    {},
	}
}

// MaxExpectations bounds those of one probe.
const MaxExpectations = 16

func (s GroupSpec) validateProbes(f *faults) {
	if len(s.Probes) > MaxProbes {
		f.add("probes", len(s.Probes), fmt.Sprintf("use at most %d", MaxProbes))
	}
	names, types := map[string]bool{}, ProbeTypes()
	for i, p := range s.Probes {
		at := func(field string) string { return fmt.Sprintf("probes[%d].%s", i, field) }
		if CheckName("", p.Name) != nil || names[p.Name] {
			f.add(at("name"), p.Name, "give each probe a name of its own, of a-z, 0-9, '-' and '.'")
		}
		names[p.Name] = true
		kind, known := types[p.Type]
		if !known {
			f.add(at("type"), p.Type, "use one of "+strings.Join(slices.Sorted(maps.Keys(types)), ", "))
		}
		if p.Type == "postgres" && s.Postgres == nil {
			f.add(at("type"), p.Type, "use it in a group of driver postgres, whose section says as whom to connect")
		}
		if p.Type == "redis" && s.Redis == nil {
			f.add(at("type"), p.Type, "use it in a group of driver redis, whose section says as whom to connect")
		}
		if p.Type == "http" && (p.HTTP == nil || !strings.HasPrefix(p.HTTP.Path, "/")) {
			f.missing(at("http.path"), "give the path to ask for, beginning with /")
		}
		if p.Type == "exec" && len(p.Command) == 0 {
			f.missing(at("command"), "give the program and its arguments as a list")
		}
		for j, a := range p.Command {
			ProbeVariables().check(f, at(fmt.Sprintf("command[%d]", j)), a)
		}
		if known {
			kind.validate(f, at, p)
		}
		f.span(at("interval"), p.Interval, 100*time.Millisecond, time.Hour)
		f.span(at("timeout"), p.Timeout, 10*time.Millisecond, 5*p.Interval.D())
		oneOf(f, at("vantage"), p.Vantage, "own", "peers", "all")
	}
}

func (k ProbeType) validate(f *faults, at func(string) string, p ProbeSpec) {
	for _, name := range slices.Sorted(maps.Keys(k.Options)) {
		if o := k.Options[name]; o.Needed && p.Options[name] == "" {
			f.missing(at("options."+name), o.Remedy)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(p.Options)) {
		value := p.Options[name]
		switch o, known := k.Options[name]; {
		case !known && len(k.Options) == 0:
			f.add(at("options."+name), value, "leave it out: a probe of type "+p.Type+" has no options")
		case !known:
			f.add(at("options."+name), value, "leave it out: type "+p.Type+" knows "+strings.Join(slices.Sorted(maps.Keys(k.Options)), ", "))
		case o.Needed && value == "": // told above
		case !regexp.MustCompile(`^(?:` + o.Form + `)$`).MatchString(value), name == "port" && !isPort(value):
			f.add(at("options."+name), value, o.Remedy)
		}
	}
	if len(p.Expect) > MaxExpectations {
		f.add(at("expect"), len(p.Expect), fmt.Sprintf("use at most %d", MaxExpectations))
	}
	for i, text := range p.Expect {
		field := at(fmt.Sprintf("expect[%d]", i))
		e, err := ParseExpectation(text)
		if err != nil {
			f.add(field, text, "use what, operator and value, such as took < 200ms; operators: "+strings.Join(Operators(), " ")+"; those with < and > compare numbers and durations")
			continue
		}
		subjects := append([]string{"took"}, k.Subjects...)
		if !slices.ContainsFunc(subjects, func(s string) bool {
			if strings.HasSuffix(s, ":") {
				return strings.HasPrefix(e.Subject, s) && e.Subject != s
			}
			return e.Subject == s
		}) {
			f.add(field, text, "begin with one of "+strings.Join(subjects, ", ")+" (after a colon comes a name)")
		}
		if path, ok := strings.CutPrefix(e.Subject, "json:"); ok {
			if _, err := ParseJSONPath(path); err != nil {
				f.add(field, text, "use a path of names and indexes, such as json:$.queue.depth or json:$.disks[0]")
			}
		}
	}
}

func isPort(s string) bool {
	n, err := strconv.Atoi(s)
	return err == nil && n > 0 && n < 1<<16
}
