package convert

import (
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
)

func repairFailure(f forestall.RepairFailure) *forestallpb.RepairFailure {
	if f == (forestall.RepairFailure{}) {
		return nil
	}
	return &forestallpb.RepairFailure{Cause: string(f.Cause), Error: f.Error, Remedy: f.Remedy, Failures: int32(f.Failures), At: Time(f.At)}
}

func fromRepairFailure(f *forestallpb.RepairFailure) forestall.RepairFailure {
	return forestall.RepairFailure{
		Cause: forestall.RepairCause(f.GetCause()), Error: f.GetError(), Remedy: f.GetRemedy(), Failures: int(f.GetFailures()), At: FromTime(f.GetAt()),
	}
}
