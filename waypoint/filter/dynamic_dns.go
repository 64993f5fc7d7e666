package filter

import "strconv"

// These filter state keys select the host and the port to which a dynamic DNS cluster
// connects. Since Istio 1.33, istiod sets them for a wildcard host with a targetPort.
const (
	DynamicHostKey = "envoy.upstream.dynamic_host"
	DynamicPortKey = "envoy.upstream.dynamic_port"
)

// DynamicDNSTarget returns host and port, each replaced by the value that the filter
// state has for it. get looks up a key. Like Envoy, it ignores a port that is out of range.
func DynamicDNSTarget(get func(key string) (string, bool), host string, port uint16) (string, uint16) {
	if stored, ok := get(DynamicHostKey); ok {
		host = stored
	}
	if stored, ok := get(DynamicPortKey); ok {
		if n, err := strconv.ParseUint(stored, 10, 16); err == nil && n > 0 {
			port = uint16(n)
		}
	}
	return host, port
}
