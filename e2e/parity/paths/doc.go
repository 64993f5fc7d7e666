// Package paths sends other spellings of a path and a host through gowaypoint and a
// real Envoy. The proxies may differ only where a policy denies a way in which a
// backend can read the request. The tests require the build tag envoy.
package paths
