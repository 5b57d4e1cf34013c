package convert

import (
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
)

func vmInfo(v forestall.VMInfo) *forestallpb.VMInfo {
	if v == (forestall.VMInfo{}) {
		return nil
	}
	return &forestallpb.VMInfo{Domain: v.Domain, Cpus: int32(v.CPUs), Memory: int64(v.Memory), Definition: v.Definition, Unreported: v.Unreported}
}

func fromVMInfo(v *forestallpb.VMInfo) forestall.VMInfo {
	return forestall.VMInfo{Domain: v.GetDomain(), CPUs: int(v.GetCpus()), Memory: forestall.Bytes(v.GetMemory()), Definition: v.GetDefinition(), Unreported: v.GetUnreported()}
}

func vmTask(t forestall.VMTask) *forestallpb.VMTask {
	if t == (forestall.VMTask{}) {
		return nil
	}
	return &forestallpb.VMTask{
		Definition: t.Definition, Adopt: t.Adopt, Ip: t.IP, Size: t.Size, Node: string(t.Node), Host: t.Host, Guest: string(t.Guest), Unreported: t.Unreported,
		Impatient: t.Impatient,
	}
}

func fromVMTask(t *forestallpb.VMTask) forestall.VMTask {
	return forestall.VMTask{
		Definition: t.GetDefinition(), Adopt: t.GetAdopt(), IP: t.GetIp(), Size: t.GetSize(), Node: forestall.NodeID(t.GetNode()), Host: t.GetHost(),
		Guest: forestall.GuestState(t.GetGuest()), Unreported: t.GetUnreported(), Impatient: t.GetImpatient(),
	}
}
