package rpc

import "github.com/forestall/forestall/api/forestallpb"

// MonitoringBackend is an optional part of a Backend. If it is implemented, the server
// also offers the Monitoring service.
type MonitoringBackend interface {
	Monitoring() forestallpb.MonitoringServer
}
