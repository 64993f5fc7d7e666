package traffic

import (
	"net"
	"strings"
)

// mostCalled bounds what is kept of a log. Meshes have fewer Services.
const maxTrackedServices = 100_000

// unroute finds the Service that was called. A waypoint's log names the one that the request was led to, which is another one where an HTTPRoute says so, and
// none where the route answers itself. The address that the client dialled belongs to one Service. It is known from the requests whose host names the
// Service that they were led to. Before there is one, the host counts where it is a Service's name.
func (r *Reader) restoreCalledService(e *Entry) {
	known := r.servicesByIP[e.DestinationIP]
	switch {
	case !e.DestinationIP.IsValid() || e.Service != "" && !e.loggedAtWaypoint:
	case e.Service == "":
		e.Service = known // of the address of pods none is known
	case qualifyServiceHost(e.Host, e.Service) == e.Service:
		if len(r.servicesByIP) < maxTrackedServices {
			r.servicesByIP[e.DestinationIP] = e.Service
		}
	default:
		if known == "" {
			known = qualifyServiceHost(e.Host, e.Service)
		}
		if known != "" && known != e.Service {
			r.Stats.ReroutedRequests++
			e.Service, e.Port = known, e.dialedPort
		}
	}
}

// named is the Service that a host means to a client in the namespace of another Service: cart, cart.shop, cart.shop.svc or the whole name. It is "" for
// other hosts.
func qualifyServiceHost(host, near string) string {
	host = strings.ToLower(host)
	if name, _, err := net.SplitHostPort(host); err == nil {
		host = name
	}
	of := strings.SplitN(near, ".", 3) // name, namespace, svc.cluster.local
	if len(of) != 3 || !strings.HasPrefix(of[2], "svc") {
		return ""
	}
	parts := strings.SplitN(strings.TrimSuffix(host, "."), ".", 3)
	switch {
	case !isDNSLabel(parts[0]) || host == "localhost" || len(parts) > 1 && !isDNSLabel(parts[1]):
		return ""
	case len(parts) == 1:
		return parts[0] + "." + of[1] + "." + of[2]
	case len(parts) == 2 && parts[1] == of[1], len(parts) == 3 && (parts[2] == "svc" || parts[2] == of[2]): // shop.example is a domain, too
		return parts[0] + "." + parts[1] + "." + of[2]
	}
	return ""
}
