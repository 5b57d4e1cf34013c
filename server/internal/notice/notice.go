// Package notice describes the actions that Forestall takes automatically, for operators. It has no
// clock and does no I/O.
package notice

import (
	"fmt"
	"time"

	"github.com/forestall/forestall/api/forestall"
)

// Notice reports one action. Its JSON form is stored, and is part of a webhook's payload.
type Notice struct {
	// ID is the same whichever leader derives the notice.
	ID        string                `json:"id"`
	At        time.Time             `json:"at"`
	Action    string                `json:"action"` // the kind of an operation, Scale or PowerOff
	Result    string                `json:"result"` // the final state of an operation, Started or Unknown
	Severity  string                `json:"severity"`
	Summary   string                `json:"summary"`
	Group     forestall.GroupID     `json:"group,omitempty"`
	Operation forestall.OperationID `json:"operation,omitempty"`
	From      string                `json:"from,omitempty"` // a node, or a number of instances
	To        string                `json:"to,omitempty"`
	Reason    string                `json:"reason"`
	Error     string                `json:"error,omitempty"`
	Downtime  string                `json:"downtime"`
	// DowntimeSeconds is nil unless the whole downtime was measured.
	DowntimeSeconds *float64 `json:"downtime_seconds,omitempty"`
	DataLoss        string   `json:"data_loss"` // None, Possible or Unknown
	DataLossDetail  string   `json:"data_loss_detail,omitempty"`
}

// Actions that are not operations.
const (
	Scale    = "scale"
	PowerOff = "power-off"
)

// Values of Notice.Result and Notice.DataLoss.
const (
	Started  = "started"
	None     = "none"
	Possible = "possible"
	Unknown  = "unknown"
)

// Values of Notice.Severity.
const (
	Info     = "info"
	Warning  = "warning"
	Critical = "critical"
)

// setDowntime records a downtime whose length is known.
func (n *Notice) setDowntime(d time.Duration, format string, args ...any) {
	n.Downtime, n.DowntimeSeconds = fmt.Sprintf(format, args...), new(d.Round(time.Millisecond).Seconds())
}
