package convert

import (
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
)

// Protection converts p to its API message. It returns nil for the zero value.
func Protection(p forestall.Protection) *forestallpb.Protection {
	if p.State == "" {
		return nil
	}
	out := &forestallpb.Protection{
		State: string(p.State), Guard: p.Guard, Reason: p.Reason, Remedy: p.Remedy, Exposure: p.Exposure, CheckedAt: Time(p.CheckedAt), Warning: p.Warning,
		Pending: p.Pending,
	}
	if e := p.Environment; e != (forestall.ProtectionLevel{}) {
		out.Environment = &forestallpb.ProtectionLevel{State: string(e.State), Guard: e.Guard, Reason: e.Reason, Remedy: e.Remedy, CheckedAt: Time(e.CheckedAt)}
	}
	return out
}

func takeoverFindings(f forestall.TakeoverFindings) *forestallpb.TakeoverFindings {
	if f == (forestall.TakeoverFindings{}) {
		return nil
	}
	out := &forestallpb.TakeoverFindings{Blocker: f.Blocker, MoveBlocker: f.MoveBlocker, Warning: f.Warning}
	if p := f.Paths; p != (forestall.VMPaths{}) {
		out.Paths = &forestallpb.VMPaths{Uplink: string(p.Uplink), ReachesGuest: p.ReachesGuest, Storage: string(p.Storage)}
	}
	return out
}

func fromTakeoverFindings(f *forestallpb.TakeoverFindings) forestall.TakeoverFindings {
	p := f.GetPaths()
	return forestall.TakeoverFindings{
		Blocker: f.GetBlocker(), MoveBlocker: f.GetMoveBlocker(), Warning: f.GetWarning(),
		Paths: forestall.VMPaths{Uplink: forestall.UplinkState(p.GetUplink()), ReachesGuest: p.GetReachesGuest(), Storage: forestall.StorageState(p.GetStorage())},
	}
}
