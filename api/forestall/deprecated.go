package forestall

import "time"

// This file keeps released names that have been replaced.

// Deprecated: Use [HealthDegraded].
const Unwell = HealthDegraded

// Deprecated: Use [HealthFailed].
const Broken = HealthFailed

// Deprecated: Use [ClassManual].
const ClassByHand = ClassManual

// Deprecated: Use [FalsePositiveMoves].
type NeedlessMoves = FalsePositiveMoves

// Deprecated: Use [BreakGlassPromotion].
type BrokenGlass = BreakGlassPromotion

// Deprecated: Use [LeaseExpiryWait].
func Outlasting(ttl time.Duration) time.Duration {
	return LeaseExpiryWait(ttl)
}

// Deprecated: Use [ModelRole].
type Standing = ModelRole

// Deprecated: Use [ModelActive].
const Acts = ModelActive

// Deprecated: Use [ModelShadow].
const InShadow = ModelShadow

// Deprecated: Use HasName.
func (m Model) Called(name string) bool {
	return m.HasName(name)
}

// Deprecated: Use SourceWasPredicted.
func (o Operation) Foretold() bool {
	return o.SourceWasPredicted()
}

// Deprecated: Use [FenceMethod].
type How = FenceMethod

// Deprecated: Use [FenceGraceful].
const Gracefully = FenceGraceful

// Deprecated: Use [FenceImmediate].
const AtOnce = FenceImmediate

// Deprecated: Use [InventoryItem].
type Found = InventoryItem

// Deprecated: Use [NodeExcluded].
const Waived = NodeExcluded

// Deprecated: Use [NodeAwaited].
const Awaited = NodeAwaited

// Deprecated: Use IsActive.
func (r Resource) Carries() bool {
	return r.IsActive()
}

// Deprecated: Use [SyncSet].
type Synchrony = SyncSet

// Deprecated: Use [MirrorStats].
type Copies = MirrorStats

// Deprecated: Use [UserRoles].
var Accesses = UserRoles

// UsesServiceOptions reports whether the spec sets a process, router or Redis field
// that servers reject before cluster feature version 5.
//
// Deprecated: Use [GroupSpec.FeatureVersion].
func (s GroupSpec) UsesServiceOptions() bool {
	processOptions := s.Process != nil && (s.Process.OSUser != "" || s.Process.LogMaxSize != 0)
	trustedProxies := s.Listen != nil && len(s.Listen.TrustedProxies) > 0
	redisUsers := s.Redis != nil && len(s.Redis.Users) > 0
	return processOptions || trustedProxies || redisUsers
}

// UsesSecurityOptions reports whether s sets env_file or one of the TLS fields that
// require cluster feature version 5.
//
// Deprecated: Use [GroupSpec.FeatureVersion].
func (s GroupSpec) UsesSecurityOptions() bool {
	l := s.Listen
	envFile := s.Process != nil && s.Process.EnvFile != ""
	postgresTLS := s.Postgres != nil && s.Postgres.TLS != ""
	routerTLS := l != nil && (l.TLS == TLSTerminate || l.CertFile+l.KeyFile+l.BackendTLS+l.BackendCAFile != "")
	return envFile || postgresTLS || routerTLS
}
