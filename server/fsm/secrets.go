package fsm

import "github.com/forestall/forestall/api/forestall"

// The keys of the security records of generated secrets (docs/adr/0370).
const (
	// SecretPrefix is followed by GROUP/NAME.
	SecretPrefix = "sealed/secret/"
	// StoppedPrefix is followed by a group whose resources were deleted with it. The leader
	// deletes its secrets once it knows that no node keeps files of the group.
	StoppedPrefix = "stopped/"
)

// Secrets returns the records of a group's generated secrets. They can outlive the group.
func (s State) Secrets(group forestall.GroupID) []SecurityRecord {
	return s.security.list(SecretPrefix + string(group) + "/")
}

// HasSecrets reports whether generated secrets are stored under a group's name.
func (s State) HasSecrets(group forestall.GroupID) bool { return len(s.Secrets(group)) > 0 }

// noteStopped records that the deletion of g has removed all of its resources. An adopted
// server keeps its data directory.
func (t *tx) noteStopped(g forestall.Group) {
	if key := StoppedPrefix + string(g.Spec.ID); t.HasSecrets(g.Spec.ID) && g.Spec.Capabilities().Adopt == nil {
		t.security.put(key, SecurityRecord{Key: key, Value: []byte("true"), Index: t.index})
	}
}
