package drivers

// Finding is the result of a preflight check that an operator should see before
// adopting a server.
type Finding struct {
	Check  string `json:"check"`           // the name of the check, such as settings.wal_level
	Found  string `json:"found"`           // the observed value or condition
	Needs  Needs  `json:"needs,omitempty"` // the impact of the remedy; empty for information only
	Remedy string `json:"remedy"`          // what to do
	// Blocks is true if adoption is refused until the remedy is applied.
	Blocks bool `json:"blocks,omitempty"`
}

// Needs describes the impact of a remedy on the running server.
type Needs string

// The impacts that the remedy for a preflight finding can have.
const (
	NeedsReload  Needs = "reload"       // a reload or an SQL statement; sessions are not affected
	NeedsRestart Needs = "restart"      // a restart, which closes all sessions
	NotPossible  Needs = "not possible" // there is no remedy on this server
)
