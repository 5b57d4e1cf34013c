// Package guards defines the conditions under which an operation may start. Each guard reports
// its value, its limit and what would unblock it. Package policy selects the guards of a proposal.
package guards
