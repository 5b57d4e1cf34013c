package proxy

import (
	"encoding/binary"
	"slices"
)

const readOnlySetting = "default_transaction_read_only"

// makeReadOnly changes a startup message so that a primary rejects writes, as a standby does.
// Of two values for one parameter, PostgreSQL uses the last.
func (h *hello) makeReadOnly() {
	h.params[readOnlySetting] = "on"
	h.raw = slices.Concat(h.raw[:len(h.raw)-1], text(readOnlySetting), text("on"), []byte{0})
	binary.BigEndian.PutUint32(h.raw, uint32(len(h.raw)))
}
