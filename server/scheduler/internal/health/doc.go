// Package health turns the observations of the leader into commands: health transitions, standby
// readiness, storm mode, the results of remedies and the withdrawal of outdated proposals.
package health
