// Package ambient switches istiod's ambient mode on for the process that imports it, and with it ServiceEntries for wildcards of TLS, and that
// waypoints fetch the keys for tokens themselves from servers in the mesh. Who connects in clear may say who it is, since istiod gives
// client certificates only to proxies that it knows.
//
// istiod reads its feature flags from the environment while its packages are initialised, and several depend on
// PILOT_ENABLE_AMBIENT at that moment. Go initialises packages in the order of their import paths as far as dependencies allow
// (The Go Programming Language Specification, "Program initialization"): this one needs only os and sorts before istio.io, so
// the variable is there in time. Start checks that it was.
package ambient

import (
	"errors"
	"os"
)

// Set is the error of setting the environment, nil for success.
var SetenvErr = errors.Join(os.Setenv("PILOT_ENABLE_AMBIENT", "true"),
	os.Setenv("ENABLE_WILDCARD_HOST_SERVICE_ENTRIES_FOR_TLS", "true"),
	os.Setenv("PILOT_JWT_ENABLE_REMOTE_JWKS", "hybrid"), os.Setenv("XDS_AUTH_PLAINTEXT", "true"))
