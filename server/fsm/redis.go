package fsm

// RedisOptions enables adoption, TLS and the list of modules for Redis groups.
const RedisOptions FeatureVersion = 6

func usesRedisOptions(c Command) bool {
	put, ok := c.(PutGroup)
	r := put.Spec.Redis
	return ok && r != nil && (r.Adopt != nil || r.TLS != nil || len(r.AdoptReplicas)+len(r.Modules) > 0)
}
