// Package disposal decides whether a copy of a group's data may be deleted or overwritten.
// Servers and drivers collect the evidence that they have, and all call [Permitted].
package disposal

// Evidence holds what has been verified about one copy. A field is false if it is unknown, so the
// zero value keeps the copy.
type Evidence struct {
	// Empty means that the copy holds nothing that a client wrote.
	Empty bool
	// Contained means that another copy exists now, and has everything that this one has.
	Contained bool
	// Consented means that the group spec or an operator has given up the data.
	Consented bool
}

// Permitted reports whether the copy may be deleted or overwritten.
func Permitted(e Evidence) bool {
	return e.Empty || e.Contained || e.Consented
}
