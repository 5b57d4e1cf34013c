package forestall

import "time"

// Route is a versioned list of a group's weighted endpoints. Package routing validates
// and modifies routes, and routers apply them.
type Route struct {
	Group     GroupID    `json:"group"`
	Version   uint64     `json:"version"` // incremented by each change
	Epoch     uint64     `json:"epoch"`
	Listen    ListenSpec `json:"listen,omitzero"`
	Endpoints []Endpoint `json:"endpoints,omitempty"` // sorted by resource ID
}

// Endpoint is one target of a route.
type Endpoint struct {
	Resource ResourceID `json:"resource"`
	Address  string     `json:"address"`
	Weight   int        `json:"weight"` // 0 to 100; 0 means no new connections
	// Draining lets existing connections continue until DrainBy.
	Draining bool      `json:"draining,omitempty"`
	DrainBy  time.Time `json:"drain_by,omitzero"`
	// Mirror sends the endpoint copies of read requests, regardless of its weight.
	Mirror bool `json:"mirror,omitempty"`
}

// RouterStatus is the state of one route on one agent's router.
type RouterStatus struct {
	Group     GroupID          `json:"group"`
	Version   uint64           `json:"version"` // route version in effect
	Waiting   int              `json:"waiting"` // number of queued connections
	Endpoints []EndpointStatus `json:"endpoints,omitempty"`
	// Error explains why the router cannot serve the route, for example because the
	// address is in use. It is empty on success.
	Error string `json:"error,omitempty"`
	// Unchecked lists the integrations that also apply the route, such as "HAProxy backend
	// pg". They do not check epochs and play no part in fencing.
	Unchecked []string `json:"unchecked,omitempty"`
	// Asked counts client connections (requests for protocol http) since the router
	// started. It excludes traffic through integrations.
	Asked uint64 `json:"asked,omitempty"`
	// Refused counts those of Asked that reached no endpoint. Limited counts those of Refused
	// that exceeded the group's share of the router.
	Refused uint64 `json:"refused,omitempty"`
	Limited uint64 `json:"limited,omitempty"`
	// Unreported counts the failed requests that no leader has acknowledged. Only the first report of an agent's stream has it.
	Unreported uint64 `json:"unreported,omitempty"`
	// Reads lists the resources behind the read-only address.
	Reads []ReadStatus `json:"reads,omitempty"`
	// ReadError explains why the node cannot serve the read-only address or the role checks.
	ReadError string `json:"read_error,omitempty"`
}

// RouteFault reports that a node's router cannot serve a route.
type RouteFault struct {
	Group GroupID `json:"group"`
	Node  NodeID  `json:"node"`
	Error string  `json:"error"` // human-readable description
}

// EndpointStatus holds a router's connection statistics for one endpoint.
type EndpointStatus struct {
	Resource ResourceID `json:"resource"`
	Open     int        `json:"open"` // open connections, excluding Held
	// Held counts PostgreSQL sessions that are paused between transactions. Stopping the
	// endpoint does not interrupt them.
	Held   int    `json:"held,omitempty"`
	Total  uint64 `json:"total"`  // requests, or outside HTTP connections, since the router started
	Failed uint64 `json:"failed"` // failed connection attempts, and requests without a complete response
	// Unanswered counts those of Failed that ran out of time, or whose client gave up when the
	// response was overdue. Abandoned counts the other requests that a client gave up.
	Unanswered uint64 `json:"unanswered,omitempty"`
	Abandoned  uint64 `json:"abandoned,omitempty"`
	// Errors counts HTTP statuses of 500 or above, and gRPC calls with the status of a server error.
	Errors uint64 `json:"errors,omitempty"`
	Bytes  uint64 `json:"bytes"` // bytes transferred in both directions
	// Served counts the other complete HTTP responses and gRPC calls, and the event streams and WebSockets
	// that were opened. Rejected counts those of Served with a 4xx status or its gRPC equivalent.
	Served   uint64 `json:"served,omitempty"`
	Rejected uint64 `json:"rejected,omitempty"`
	// Throttled counts those of Rejected with status 429 or RESOURCE_EXHAUSTED. They are neither completed work nor a fault.
	Throttled uint64 `json:"throttled,omitempty"`
	// Latency counts the requests, or with protocol tcp the first of each connection, by response time.
	// It omits declared long polls.
	Latency LatencyCounts `json:"latency,omitzero"`
	// Durations counts the requests that have ended by the total time that they waited for the endpoint.
	Durations LatencyCounts `json:"durations,omitzero"`
	// Unfamiliar counts those of Errors, Failed and Stalled whose kind of request the router has never seen served.
	Unfamiliar uint64 `json:"unfamiliar,omitempty"`
	// Retried counts those of Errors and Failed that the client did not get, because the router tried again.
	Retried uint64 `json:"retried,omitempty"`
	// Exchanges counts the responses in sessions other than HTTP, after their login. They may be errors.
	Exchanges uint64 `json:"exchanges,omitempty"`
	// Timed counts the requests and exchanges that were served, except declared long polls and streams.
	// WaitedMicros is the total time that they waited for the endpoint.
	Timed        uint64 `json:"timed,omitempty"`
	WaitedMicros uint64 `json:"waited_micros,omitempty"`
	// Advancing counts those of Open whose response is in transfer, and Stalled those whose data is overdue.
	Advancing int `json:"advancing,omitempty"`
	Stalled   int `json:"stalled,omitempty"`
	// LongestWait is the age of the oldest open request whose response has not begun.
	LongestWait Duration `json:"longest_wait,omitempty"`
	// Cut counts the connections (requests and streams for protocol http) that the router
	// closed at the deadline of the endpoint's current drain.
	Cut int `json:"cut,omitempty"`
	// Lost is the percentage by which adaptive load balancing has reduced the endpoint's
	// weight. Why gives the reason.
	Lost float64 `json:"lost,omitempty"`
	Why  string  `json:"why,omitempty"`
	// Copies describes mirrored requests, which the other counters exclude. It is nil if
	// there were none.
	Copies *MirrorStats `json:"copies,omitempty"`
}

// MirrorStats compares mirrored requests with their originals.
type MirrorStats struct {
	Total   uint64 `json:"total"`             // mirrored requests since the router started
	Failed  uint64 `json:"failed,omitempty"`  // mirrored requests with no response or a 5xx status
	Without uint64 `json:"without,omitempty"` // original requests with no response or a 5xx status
	// Took holds the latencies of recent mirrored requests in seconds, oldest first. Reads
	// holds the latencies of the corresponding originals.
	Took  []float64 `json:"took,omitempty"`
	Reads []float64 `json:"reads,omitempty"`
}
