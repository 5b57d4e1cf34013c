package convert

import (
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
)

func standbyPositions(p forestall.StandbyPositions) *forestallpb.StandbyPositions {
	if p == (forestall.StandbyPositions{}) {
		return nil
	}
	return &forestallpb.StandbyPositions{Required: position(p.Required), Replayed: position(p.Replayed), Primary: position(p.Primary), OffsetSize: int64(p.OffsetSize)}
}

func fromStandbyPositions(p *forestallpb.StandbyPositions) forestall.StandbyPositions {
	return forestall.StandbyPositions{
		Required: fromPosition(p.GetRequired()), Replayed: fromPosition(p.GetReplayed()),
		Primary: fromPosition(p.GetPrimary()), OffsetSize: forestall.Bytes(p.GetOffsetSize()),
	}
}
