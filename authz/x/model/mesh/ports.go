package mesh

import (
	"cmp"
	"maps"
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
// pass the port's protocol as appProtocol, and 0 as number, which Istio ignores there.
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
	if slices.Contains(neverSniffedPorts, number) {
		return TCP
	}
	return Sniffed
}

// IsTLS reports whether a port's appProtocol or name, in declared, stands for TLS.
func IsTLS(declared string) bool {
	prefix, _, _ := strings.Cut(strings.ToLower(declared), "-")
	return prefix == "tls" || prefix == "https" || prefix == "kubernetes.io/wss"
}

// neverSniffedPorts is Istio's list of well-known ports: SMTP, DNS, MySQL and MongoDB.
var neverSniffedPorts = []uint16{25, 53, 3306, 27017}

// otherProtocols has the names and the usual ports of common protocols other than HTTP.
// A proxy that sniffs one of them treats it as TCP.
var otherProtocols = map[string]uint16{
	"amqp": 5672, "cql": 9042, "kafka": 9092, "ldap": 389, "mariadb": 3306, "memcache": 11211, "memcached": 11211,
	"mongodb": 27017, "mqtt": 1883, "mssql": 1433, "nats": 4222, "oracle": 1521, "postgres": 5432, "postgresql": 5432,
	"redis": 6379, "smtp": 25, "zookeeper": 2181,
}

// httpPurposes has the words in port names that stand for a use of HTTP.
var httpPurposes = []string{
	"api", "exporter", "health", "healthz", "http", "metrics", "monitoring", "prom", "prometheus", "rest", "ui", "web", "webhook",
}

// IsLikelyTCP reports whether the number of a sniffed port, or its name or
// appProtocol in declared, belongs to a well-known protocol other than HTTP.
// A name that stands for a use of HTTP, such as "metrics", outweighs the number.
func IsLikelyTCP(number uint16, declared string) bool {
	declared = strings.ToLower(declared)
	for word := range strings.SplitSeq(declared, "-") {
		if slices.Contains(httpPurposes, word) {
			return false
		}
	}
	// A name such as "postgres-admin" is not that of the protocol.
	_, isNamed := otherProtocols[declared]
	wellKnownPorts := slices.AppendSeq(slices.Clone(neverSniffedPorts), maps.Values(otherProtocols))
	return isNamed || slices.Contains(wellKnownPorts, number)
}
