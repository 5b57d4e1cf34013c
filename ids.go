package forestall

import (
	"fmt"
	"regexp"
)

// Identifier types. They are distinct so that the compiler catches mix-ups.
type (
	// EnvironmentID names a place where resources run, such as "east".
	EnvironmentID string
	// NodeID names a host with an agent on it.
	NodeID string
	// GroupID names an availability group.
	GroupID string
	// ResourceID names one instance of a group's workload on one node.
	ResourceID string
	// OperationID identifies an operation and its claims on resources.
	OperationID string
	// DecisionID names an immutable record of what the planner chose.
	DecisionID string
	// TaskID identifies a task by operation, step and attempt.
	TaskID string
	// ServerID names a member of the Raft cluster.
	ServerID string
)

var namePattern = regexp.MustCompile(`^[a-z0-9]([a-z0-9.-]{0,61}[a-z0-9])?$`)

// CheckName returns a *FieldError for field unless s is a valid name: 1 to 63
// characters from a-z, 0-9, '-' and '.', starting and ending with a letter or digit.
func CheckName(field, s string) error {
	if namePattern.MatchString(s) {
		return nil
	}
	return &FieldError{Field: field, Value: s, Remedy: "use 1 to 63 characters from a-z, 0-9, '-' and '.', starting and ending with a letter or digit"}
}

// FieldError is a validation error in one field of a user's input.
type FieldError struct {
	Field  string // path, such as groups[3].policy.activate
	Value  string // as the user wrote it; empty when missing
	Remedy string // what to write instead, in the imperative
	Line   int    // 1-based line in the user's file; 0 when unknown
}

func (e *FieldError) Error() string {
	at := ""
	if e.Line > 0 {
		at = fmt.Sprintf("line %d: ", e.Line)
	}
	if e.Value == "" {
		return fmt.Sprintf("%s%s: %s", at, e.Field, e.Remedy)
	}
	return fmt.Sprintf("%s%s: %s: %s", at, e.Field, e.Value, e.Remedy)
}

// FieldErrors lists all validation errors of a document, in document order.
type FieldErrors []*FieldError

func (e FieldErrors) Error() string {
	s := ""
	for i, f := range e {
		if i > 0 {
			s += "\n"
		}
		s += f.Error()
	}
	return s
}

// Unwrap returns the individual errors, for errors.As.
func (e FieldErrors) Unwrap() []error {
	out := make([]error, len(e))
	for i, f := range e {
		out[i] = f
	}
	return out
}
