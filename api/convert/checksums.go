package convert

import (
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
)

func checksumState(c *forestall.ChecksumState) *forestallpb.ChecksumState {
	if c == nil {
		return nil
	}
	return &forestallpb.ChecksumState{Failed: c.Failed, ResetAt: Time(c.ResetAt)}
}

func fromChecksumState(c *forestallpb.ChecksumState) *forestall.ChecksumState {
	if c == nil {
		return nil
	}
	return &forestall.ChecksumState{Failed: c.GetFailed(), ResetAt: FromTime(c.GetResetAt())}
}
