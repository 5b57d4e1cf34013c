package process

import "github.com/forestall/forestall/drivers/owned"

// Owns reports whether dir is the directory of a resource of this driver.
func Owns(dir string) bool { return stateFile.In(owned.PlaceOf(dir)) }
