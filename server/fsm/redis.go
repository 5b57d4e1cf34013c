package fsm

// RedisOptions enables adoption, TLS and the list of modules for Redis groups.
const RedisOptions FeatureVersion = 6

func usesRedisOptions(c Command) bool {
	put, ok := c.(PutGroup)
	return ok && put.Spec.UsesRedisOptions()
}
