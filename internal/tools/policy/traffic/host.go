package traffic

import (
	"net"
	"strings"
)

// maxTrackedServices limits the size of LogReader.servicesByIP. Real meshes
// have fewer Services.
const maxTrackedServices = 100_000

// restoreOriginallyCalledService sets e.ServiceHost to the Service that the
// client originally called. A waypoint logs the backend Service instead. That
// can be a different Service if an HTTPRoute selects another backend, or empty
// if the route responds directly.
//
// The original Service is identified by the destination IP address, which
// belongs to exactly one Service. The LogReader learns each Service's address
// from earlier entries whose Host header matches the logged backend. For an
// address that it has not learned yet, it uses the Host header if that is a
// Service name.
func (r *LogReader) restoreOriginallyCalledService(e *LogEntry) {
	known := r.servicesByIP[e.DestinationIP]
	if !e.DestinationIP.IsValid() || (e.ServiceHost != "" && !e.hostFromRoute) {
		return
	}
	switch {
	case e.ServiceHost == "":
		e.ServiceHost = known // empty for a pod's address
	case qualifyServiceHost(e.Host, e.ServiceHost) == e.ServiceHost:
		if len(r.servicesByIP) < maxTrackedServices {
			r.servicesByIP[e.DestinationIP] = e.ServiceHost
		}
	default:
		if known == "" {
			known = qualifyServiceHost(e.Host, e.ServiceHost)
		}
		if known != "" && known != e.ServiceHost {
			r.Stats.ReroutedRequests++
			e.ServiceHost = known
			e.Port = e.dialedPort
		}
	}
}

// recognizeRouteAtWaypoint corrects e if its outbound cluster is that of a waypoint, which
// has one for a route's backend that does not use it. A sidecar would not log the client's
// identity, and the clients of a gateway do not name a Service.
func (e *LogEntry) recognizeRouteAtWaypoint() {
	if !e.loggedByClientProxy || e.ClientIdentity == "" {
		return
	}
	called := qualifyServiceHost(e.Host, e.ServiceHost)
	if called == "" || called == e.ServiceHost {
		return
	}
	e.loggedByClientProxy = false
	e.atWaypoint = true
	e.hostFromRoute = true
	if !e.DestinationIP.IsValid() { // Otherwise, the address is better evidence.
		e.ServiceHost = called
		e.Port = e.dialedPort
	}
}

// qualifyServiceHost returns the fully qualified Service name that host denotes
// for a client in the same namespace as nearbyService. The host can be cart,
// cart.shop, cart.shop.svc or the full name. The result is "" for any other
// host.
func qualifyServiceHost(host, nearbyService string) string {
	host = strings.ToLower(host)
	if name, _, err := net.SplitHostPort(host); err == nil {
		host = name
	}
	of := strings.SplitN(nearbyService, ".", 3) // name, namespace, svc.cluster.local
	if len(of) != 3 || !strings.HasPrefix(of[2], "svc") {
		return ""
	}
	parts := strings.SplitN(strings.TrimSuffix(host, "."), ".", 3)
	switch {
	case !isDNSLabel(parts[0]) || host == "localhost" || (len(parts) > 1 && !isDNSLabel(parts[1])):
		return ""
	case len(parts) == 1:
		return parts[0] + "." + of[1] + "." + of[2]
	case len(parts) == 2 && parts[1] == of[1], len(parts) == 3 && (parts[2] == "svc" || parts[2] == of[2]):
		// Check the namespace, because a name such as shop.example is also a
		// domain.
		return parts[0] + "." + parts[1] + "." + of[2]
	}
	return ""
}
