// Package proxyproc runs the proxies under test, each as a separate process on
// dedicated CPUs, and reads their resource usage.
//
// There are four kinds of proxy:
//
//   - [Envoy] is the Envoy project's binary, without Istio's extensions.
//   - [Waypoint] is gowaypoint, configured over delta ADS.
//   - [NetHTTPBaseline] is built from net/http, x/net/http2 and ReverseProxy.
//   - [HAProxyRelay] only copies bytes between two TLS connections.
//
// The first three get the same [testmesh.Config] and must respond identically
// to the same requests. Each measurement begins by checking that.
package proxyproc
