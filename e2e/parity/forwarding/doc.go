// Package forwarding compares timeouts, retries, outlier detection, mirrors and
// header lines in gowaypoint and a real Envoy. Every case runs with each default
// route that Istio has had. It also compares the headers that the proxies generate,
// such as Connection, for each pair of HTTP versions, and the headers that policies
// and authorization providers see, with and without a gateway in front. The results
// must be equal, except for the differences that testdata/*-differences.txt lists
// with reasons.
package forwarding
