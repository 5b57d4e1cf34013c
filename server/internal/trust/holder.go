package trust

import "fmt"

// Holder is who used a token: a name, and the key that goes by it from then on.
func Holder(name, key string) string { return fmt.Sprintf("%s (key %s)", name, key) }
