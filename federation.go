package forestall

import "slices"

// AcrossDatacenters returns s as it runs with standbys in another datacenter, where
// replication must be encrypted. It returns a *FieldError if the driver does not support
// that.
func (s GroupSpec) AcrossDatacenters() (GroupSpec, error) {
	switch {
	case s.Postgres == nil && (s.Kind != Service || s.Capabilities().HoldsData):
		return s, &FieldError{Field: "driver", Value: s.Driver, Remedy: "keep this group in one datacenter; only services and PostgreSQL can span several"}
	case s.Postgres == nil, slices.Contains([]string{"require", "verify-ca", "verify-full"}, s.Postgres.SSLMode):
		return s, nil
	case s.Postgres.SSLMode == "disable":
		return s, &FieldError{Field: "postgres.sslmode", Value: s.Postgres.SSLMode, Remedy: "remove this field, or use verify-full; replication between datacenters requires TLS"}
	}
	p := *s.Postgres
	p.TLS, s.Postgres = TLSIssued, &p
	return s, nil
}
