// Package on enables istiod's multi-network support for ambient mode in the
// process that imports it. Package ambient explains why this works and why it
// must be a separate package.
package on

import "os"

// ErrEnablingMultiNetwork is the error from setting
// AMBIENT_ENABLE_MULTI_NETWORK=true during package initialization, or nil on
// success.
var ErrEnablingMultiNetwork = os.Setenv("AMBIENT_ENABLE_MULTI_NETWORK", "true")
