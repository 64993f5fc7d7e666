package mesh

import (
	"cmp"
	"slices"
	"strings"
)

// A Protocol is the way in which proxies treat the traffic of a port.
type Protocol uint8

// The protocols of a port.
const (
	Sniffed Protocol = iota // not declared, so proxies detect HTTP or TCP
	HTTP                    // HTTP/1.1
	HTTP2                   // HTTP/2, gRPC or gRPC-Web
	TCP                     // anything else, including TLS
)

// PortProtocol returns the protocol of a Service's port. For a ServiceEntry,
// pass the port's protocol as appProtocol.
func PortProtocol(number uint16, name, appProtocol string) Protocol {
	declared := strings.ToLower(cmp.Or(appProtocol, name))
	prefix, _, _ := strings.Cut(declared, "-")
	switch prefix {
	case "http", "http_proxy", "kubernetes.io/ws":
		return HTTP
	case "http2", "grpc", "kubernetes.io/h2c":
		return HTTP2
	case "tcp", "tls", "https", "mongo", "redis", "mysql", "udp", "kubernetes.io/wss":
		return TCP
	}
	// The server speaks first on these ports, which defeats detection.
	if slices.Contains([]uint16{25, 53, 3306, 27017}, number) {
		return TCP
	}
	return Sniffed
}
