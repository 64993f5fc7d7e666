// Package tracing compares tracing in gowaypoint and a real Envoy. It sends the
// same requests and trace headers through both proxies, using tracing
// configurations as istiod generates them. The requests that the backend
// receives and the spans that the collector receives must be equal, except for
// IDs, timestamps and the differences that testdata/differences.txt lists with
// reasons.
package tracing
