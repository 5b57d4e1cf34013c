package forestall

import (
	"slices"
	"testing"
)

func vmSpec() GroupSpec {
	return GroupSpec{
		ID: "web", Kind: VM, Driver: "libvirt", Home: "east", WriterPolicy: Multi, Standbys: []StandbyRule{{Environment: "west", Size: "small"}},
		Libvirt: &LibvirtSpec{Storage: StorageLocal, Image: "/base.qcow2", CPUs: 2, Sizes: map[string]VMSize{"small": {CPUs: 1}}, Addresses: []string{"2001:db8::1", "192.0.2.2"}},
	}
}

func TestLibvirtValidationNamesField(t *testing.T) {
	if err := vmSpec().ValidateNew(); err != nil {
		t.Fatal(err)
	}
	for field, edit := range map[string]func(*GroupSpec){
		"libvirt":                  func(s *GroupSpec) { s.Libvirt = nil },
		"libvirt.storage":          func(s *GroupSpec) { s.Libvirt.Storage = "" },
		"libvirt.uri":              func(s *GroupSpec) { s.Libvirt.URI = "qemu+ssh://other/system" },
		"libvirt.image":            func(s *GroupSpec) { s.Libvirt.Image = "" },
		"libvirt.addresses":        func(s *GroupSpec) { s.Instances = 2 },
		"libvirt.guest_node":       func(s *GroupSpec) { s.Libvirt.GuestNode = "same" },
		"libvirt.sizes.small.cpus": func(s *GroupSpec) { s.Libvirt.Sizes["small"] = VMSize{CPUs: 3} },
		"libvirt.migration.uri":    func(s *GroupSpec) { s.Libvirt.Migration.URI = "qemu+tcp://fixed/system" },
		"libvirt.state":            func(s *GroupSpec) { s.Libvirt.State = "off" },
		"libvirt.reset_after":      func(s *GroupSpec) { s.WriterPolicy, s.Libvirt.ResetAfter = Single, 1 },
		"libvirt.start_after[0]":   func(s *GroupSpec) { s.Libvirt.StartAfter = []GroupID{s.ID} },
		"libvirt.anti_affinity":    func(s *GroupSpec) { s.Libvirt.AntiAffinity = "a/b" },
		"standbys":                 func(s *GroupSpec) { s.WriterPolicy = Single },
		"standbys[0].size":         func(s *GroupSpec) { s.Standbys[0].Size = "tiny" },

		"libvirt.migration.tls_destination": func(s *GroupSpec) { s.Libvirt.Migration = MigrationSpec{TLS: new(true), TLSDestination: "${ip}"} },
	} {
		s := vmSpec()
		edit(&s)
		if all, _ := s.Validate().(FieldErrors); !slices.ContainsFunc(all, func(e *FieldError) bool { return e.Field == field }) {
			t.Errorf("got %v, want an error for %s", all, field)
		}
	}
}

func TestNewVMGetsUnusedAddressAndStandbySize(t *testing.T) {
	s := vmSpec().WithDefaults()
	members := []Resource{{ID: "web-1", Environment: "east", Tier: Hot, Address: "[2001:db8::1]:22"}, {ID: "web-2", Environment: "west", Tier: Hot}}
	for i, want := range []VMTask{{IP: "2001:db8::1"}, {IP: "192.0.2.2", Size: "small"}} {
		if got := s.NewVM(members[i], members[:i+1]); got != want {
			t.Errorf("%s: got %+v, want %+v", members[i].ID, got, want)
		}
	}
}
