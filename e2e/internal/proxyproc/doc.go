// Package proxyproc runs the proxies under test, each as a separate process on
// dedicated CPUs, and reads their resource usage.
//
// There are three kinds of proxy:
//
//	Envoy     the stock binary, with a static bootstrap
//	Waypoint  gowaypoint, configured over delta ADS
//	NetHTTPBaseline   a baseline built from net/http, x/net/http2 and ReverseProxy
//
// All three get the same [testmesh.Config] and must respond identically to the
// same requests. Each measurement begins by checking that.
package proxyproc
