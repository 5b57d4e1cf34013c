package sites

// LogName is the name of the federation log, as a cluster ID and as a datacenter in API calls.
const LogName = "federation"

// Retype converts a list of names to another string type.
func Retype[To, From ~string](list []From) (out []To) {
	for _, s := range list {
		out = append(out, To(s))
	}
	return out
}
