// Package protection reports what would happen after a failure that has not occurred: the
// protection status of a group, the loss of an environment, and the response to a forecast. It
// changes a snapshot accordingly and asks the policy; it has no rules of its own.
package protection
