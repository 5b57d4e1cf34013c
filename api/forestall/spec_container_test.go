package forestall

import (
	"strings"
	"testing"
)

var digest = "sha256:" + strings.Repeat("a", 64)

func TestImageNamesMeanTheSameForEveryEngine(t *testing.T) {
	for name, want := range map[string]string{
		"nginx": "docker.io/library/nginx:latest", "index.docker.io/nginx:1.27": "docker.io/library/nginx:1.27", "team/shop": "docker.io/team/shop:latest",
		"localhost/shop:1": "localhost/shop:1", "host:5000/a/b": "host:5000/a/b:latest", "[::1]:5000/shop:1@" + digest: "[::1]:5000/shop@" + digest,
		"": "", "--privileged": "", "Shop": "", "shop:": "", "shop@sha256:abc": "", "https://host/shop": "", "oci:/etc": "", "shop 1": "", "a/../b": "",
	} {
		if got, err := ParseImage(name); (err == nil) != (want != "") || err == nil && got.String() != want {
			t.Errorf("%q: got %v, %v; want %q", name, got, err, want)
		}
	}
}

func TestInvalidContainerSpecsNameTheirField(t *testing.T) {
	volume := func(text string) ProcessSpec {
		return ProcessSpec{Image: "shop", Container: ContainerSpec{Volumes: []string{"/a:/a", text}}}
	}
	for _, c := range []struct {
		process ProcessSpec
		tier    Tier
		field   string
	}{
		{process: volume("${data}/x:/data:ro"), tier: Cold},
		{process: ProcessSpec{Image: "shop", Serve: &HTTPCheck{Path: "/"}}, tier: Hot},
		{process: ProcessSpec{Image: "shop"}, tier: Hot, field: "standbys[0].tier"},
		{process: ProcessSpec{Image: "shop", Command: []string{"run"}}, field: "process.command"},
		{process: ProcessSpec{Command: []string{"run"}, Container: ContainerSpec{Port: 80}}, field: "process.image"},
		{process: ProcessSpec{Image: "shop", Env: map[string]string{"DIR": "${data}"}}, field: "process.env.DIR"},
		{process: ProcessSpec{Image: "shop", Env: map[string]string{"A\nB": "1"}}, field: "process.env"},
		{process: ProcessSpec{Image: "shop", Env: map[string]string{"KEY": "1\n2"}}, field: "process.env"},
		{process: volume("named:/data"), field: "volumes[1]"},
		{process: volume("/var/lib/docker/volumes/named/_data:/data"), field: "volumes[1]"},
		{process: volume("${data}/../x:/data"), field: "volumes[1]"},
		{process: volume("/a,source=/:/data"), field: "volumes[1]"},
		{process: volume("/b:/a/"), field: "volumes[1]"},
		{process: volume("/b:/b:z"), field: "volumes[1]"},
	} {
		spec := GroupSpec{Schema: SchemaGroup, ID: "shop", Kind: Service, Driver: "process", Home: "east", Process: &c.process, Standbys: []StandbyRule{{Environment: "west", Tier: c.tier}}}
		if err := spec.WithDefaults().Validate(); (err == nil) != (c.field == "") || err != nil && !strings.Contains(err.Error(), c.field) {
			t.Errorf("%+v: got %v, want an error for %q", c.process, err, c.field)
		}
	}
}
