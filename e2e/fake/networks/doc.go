// Package networks tests the waypoint in a multi-network mesh
// (AMBIENT_ENABLE_MULTI_NETWORK). It runs fixtures in the format of package
// fake against an istiod that has the feature enabled. The feature changes the
// configuration of every service, so these tests need a separate process.
//
// Traffic between networks always passes through a gateway, as HBONE nested in
// HBONE. The outer tunnel ends at the gateway and names the service. The inner
// tunnel ends at a pod whose address only the gateway knows, and the gateway
// cannot read it.
package networks
