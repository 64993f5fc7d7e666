// Package on switches on what istiod knows of several networks in ambient mode, for the process that imports it. Why this works, and has to be
// a package, is said in package ambient.
package on

import "os"

// Set is the error of setting the environment, nil for success.
var SetenvErr = os.Setenv("AMBIENT_ENABLE_MULTI_NETWORK", "true")
