package setup

import (
	"crypto/rand"
	"strings"
)

// NewClusterName returns the default name of a cluster. It is unique, because receivers, federations and
// cloud providers tell clusters apart by their names.
func NewClusterName() string { return "forestall-" + strings.ToLower(rand.Text()[:6]) }
