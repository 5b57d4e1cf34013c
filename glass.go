package forestall

import (
	"fmt"
	"time"
)

// BreakGlassPromotion records a break-glass promotion: an operator made a resource the writer
// without servers and without fencing (docs/adr/0115). The resource's node keeps the
// record until an operator decides which writes to keep. The zero value means none.
type BreakGlassPromotion struct {
	ID       string     `json:"id"` // random; tasks must include it to affect the group
	Resource ResourceID `json:"resource"`
	Epoch    uint64     `json:"epoch"` // one above the highest epoch that the node had seen
	By       string     `json:"by"`
	Reason   string     `json:"reason"`
	At       time.Time  `json:"at"`
}

// String describes who performed the promotion, when and why.
func (b BreakGlassPromotion) String() string {
	return fmt.Sprintf("%s promoted %s at %s by break-glass, without a server: %s", b.By, b.Resource, b.At.UTC().Format(time.DateTime), b.Reason)
}
