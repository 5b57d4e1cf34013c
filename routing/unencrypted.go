package routing

import "time"

// Unencrypted describes the latest client of a route that did not use TLS.
type Unencrypted struct {
	Client string
	At     time.Time // when it was last connected
}
