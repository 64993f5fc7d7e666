// Package backendload sends the same load through gowaypoint and a real Envoy,
// and compares what their peers see: the connections, full TLS handshakes,
// requests and DNS queries that reach the backends, and the requests that the
// circuit breakers reject.
//
// The tests run in their own network and mount namespaces, where
// /etc/resolv.conf names the test's DNS server. To print all counts, run:
//
//	go test -tags grpcnotrace,envoy -v ./parity/backendload
package backendload
