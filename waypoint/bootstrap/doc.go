// Package bootstrap loads the settings that the waypoint needs before it
// connects to istiod: its identity and location, istiod's address, the ports to
// open, and the shutdown behavior. It replaces the corresponding part of
// Istio's pilot-agent.
//
// [Load] depends only on the command line, the environment and the mounted
// files. It opens no connections and starts nothing, so tests can use text
// fixtures. Each of the following sources overrides the previous ones:
//  1. built-in defaults
//  2. the --meshConfig file
//  3. the PROXY_CONFIG environment variable
//  4. the proxy.istio.io/config annotation
//  5. the sidecar.istio.io/discoveryAddress and status.sidecar.istio.io/port
//     annotations
//  6. the command line
//
// No setting is ignored silently. [Bootstrap.UnsupportedSettings] lists each
// setting that has no effect or behaves differently than with Envoy. A setting
// is an error if ignoring it would give the workload a different identity or
// policy than the operator intended.
package bootstrap
