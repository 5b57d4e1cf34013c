package drivers

import "errors"

// ErrLoading is wrapped by the error of an Activate or Restart whose time ran out while the
// server was making progress in loading or recovering its data. The server keeps running,
// and the leader may repeat the call.
var ErrLoading = errors.New("still loading its data")
