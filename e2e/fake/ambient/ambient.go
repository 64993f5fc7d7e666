// Package ambient enables istiod's ambient mode in the process that imports it.
// It also enables dual stack and wildcard ServiceEntries for TLS, and lets
// waypoints fetch JWKS themselves from servers in the mesh, and istiod from a
// test's server on loopback. Finally, it enables authentication of plaintext xDS
// clients, because istiod sends client certificates only to authenticated proxies.
//
// istiod reads its feature flags from the environment during package
// initialization, and several of them depend on PILOT_ENABLE_AMBIENT at that
// time. Go initializes packages in import path order, as far as their
// dependencies allow (see "Program initialization" in the Go specification).
// This package depends only on the standard library and sorts before istio.io,
// so the variables are set in time. fake.Start verifies this.
package ambient

import (
	"errors"
	"os"
)

// ErrEnablingAmbientMode is the error from setting the environment variables
// that enable ambient mode in istiod, or nil on success. They are set when this
// package is initialized.
var ErrEnablingAmbientMode = errors.Join(os.Setenv("PILOT_ENABLE_AMBIENT", "true"),
	os.Setenv("ENABLE_WILDCARD_HOST_SERVICE_ENTRIES_FOR_TLS", "true"), os.Setenv("ISTIO_DUAL_STACK", "true"),
	os.Setenv("PILOT_JWT_ENABLE_REMOTE_JWKS", "hybrid"), os.Setenv("XDS_AUTH_PLAINTEXT", "true"),
	os.Setenv("BLOCK_LOOPBACK_IN_JWKS_URIS", "false"))
