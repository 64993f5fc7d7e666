package diagnosis

import (
	"cmp"
	"errors"
	"maps"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/waypoint/cluster"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
	"github.com/gowaypoint/gowaypoint/waypoint/recheck"
	"github.com/gowaypoint/gowaypoint/waypoint/route"
)

// Case is what is known of something that failed.
type Case struct {
	Cause  failures.Cause
	Record *telemetry.Record
	// Status is that of the proxy's own answer: a gRPC client got another one. 0: there was none.
	Status int
	// Said is what a filter, the client or the endpoint said; Err takes its place if it is set.
	Detail string
	Err    error
	// Limit and Setting are those of a timeout. Of a connection pool Setting is one of the constants below.
	Timeout time.Duration
	Setting string

	// Request is the request's head, Routes where it was looked for and Route what was found. nil: unknown, or TCP.
	Request *message.Head
	Routes  *route.Config
	Route   *route.Route
	// Cluster is where it was to go, and Host the endpoint of the last attempt. nil: it did not come that far.
	Cluster *cluster.Cluster
	Host    *cluster.Host
	// AwaitingUpload reports that the proxy was waiting for more of the request body.
	AwaitingUpload bool
	// ReusedConnection reports that the last attempt used a pooled connection, which
	// closed before any response data arrived.
	ReusedConnection bool
	// RedirectLoop reports that the response is a redirect that never ends.
	RedirectLoop bool
	// Tunnel is where the client wanted to go, and Dispatch what looked for a service there.
	TunnelDst netip.AddrPort
	Listener  *compiled.InternalListener
}

// Failure finds out the rest.
func (c *Case) Failure() *failures.Failure {
	r := c.Record
	f := &failures.Failure{
		Cause: c.Cause, Session: r.Protocol == "", Limit: c.Timeout, Setting: c.Setting, Status: c.Status,
		Said: failures.Clean(c.Detail),
	}
	if m, ok := errors.AsType[*message.MalformedError](c.Err); ok {
		f.Said = failures.Clean(m.Reason) // The sentence around it already calls the message invalid.
	} else if c.Err != nil {
		f.Said = failures.Clean(c.Err.Error())
	}
	if took, ok := r.Duration.Get(); ok {
		f.After = took
	}
	if c.Route != nil {
		f.Rule = routeSourceOf(c.Route)
		f.Setting = timeoutFieldName(f.Rule, c.Setting)
	}
	f.Sent, f.Begun = r.Timing.UpstreamFirstTx != 0, r.Timing.UpstreamFirstRx != 0
	if c.Cluster != nil {
		f.Pool, _ = sourceObjectOf(c.Cluster.Config().Metadata)
	}
	c.fillService(f)
	c.fillEndpoint(f)
	switch c.Cause {
	case failures.Unknown:
		f.Said = failures.Clean(r.ResponseCodeDetails)
	case failures.NoService:
		c.diagnoseNoService(f)
	case failures.NoRoute:
		c.diagnoseNoRoute(f)
	case failures.NoDestination:
		// What istiod calls destinations that it does not know itself: UnknownService, and a cluster for backends without a weight.
		if to := parseClusterName(r.UpstreamCluster); to.host == "" {
			f.Service = failures.Service{}
		} else if to.subset == "zero-weight" {
			f.Cause, f.Service, f.Subset = failures.ConfiguredAnswer, failures.Service{}, ""
		}
	case failures.CircuitBreaker:
		f.Most = c.breakerLimit()
	case failures.NoEndpoints:
		c.diagnoseNoEndpoints(f)
	case failures.EndpointUnreachable:
		c.diagnoseConnectFailure(f)
	case failures.EndpointReset, failures.BadAnswer, failures.WrongProtocol:
		c.diagnoseProtocol(f)
		f.ReusedConnection = f.Cause == failures.EndpointReset && c.isKeepAliveRace(f)
	case failures.NoAnswer, failures.IdleTimeout, failures.DurationLimit:
		if c.Setting != recheck.DrainSetting {
			c.attributeTime(f)
		}
	case failures.ConfiguredAnswer:
		f.RedirectLoop = c.RedirectLoop
	case failures.EndpointError:
		f.Status = r.ResponseCode
		if path, _, _ := strings.Cut(r.Path, "?"); r.Path != r.OriginalPath() {
			f.RewrittenPath = failures.Clean(path)
		}
		if code, ok := r.GRPCStatus.Code(); ok && r.ResponseCode < 500 {
			f.Said = failures.Clean("gRPC status " + strconv.Itoa(code) + " " + r.GRPCMessage)
		}
	}
	return f
}

// service looks for the service at the address that the client wants to go to: it may have other ports.
func (c *Case) diagnoseNoService(f *failures.Failure) {
	f.Service = failures.Service{Port: c.TunnelDst.Port()}
	if f.Said = c.TunnelDst.String(); !c.TunnelDst.IsValid() {
		f.Said = ""
	}
	if c.Listener == nil || c.Listener.Addresses == nil || !c.TunnelDst.IsValid() {
		return
	}
	at := c.Listener.Addresses.Lookup(c.TunnelDst.Addr().Unmap())
	if at == nil {
		return
	}
	for _, port := range slices.Sorted(maps.Keys(at.Ports)) {
		f.Has = append(f.Has, strconv.Itoa(int(port)))
		if chain := at.Ports[port].ForProtocol(compiled.HTTP11); chain != nil && f.Service.Host == "" {
			f.Service.Host = parseClusterName(chain.Name).host
			fillServiceKindAndName(&f.Service)
		}
	}
}

// destination names the service: the one that the request was sent to, or that refused it.
func (c *Case) fillService(f *failures.Failure) {
	name, requested := parseClusterName(c.Record.UpstreamCluster), parseClusterName(c.Record.FilterChain)
	useRequested := c.Cause.OfAskedService() && requested.host != ""
	if name.host == "" || useRequested {
		name = requested
	}
	f.Subset, f.Service.Host, f.Service.Port = name.subset, name.host,
		cmp.Or(name.port, c.Record.DownstreamLocal.Port())
	if s := c.Record.Service; s != nil && (!useRequested || s.Host == name.host) {
		f.Service.Host, f.Service.Name, f.Service.Namespace = s.Host, s.Name, s.Namespace
	}
	fillServiceKindAndName(&f.Service)
}

// nameService makes of a host name what it is called in manifests.
func fillServiceKindAndName(s *failures.Service) {
	if rest, domain, ok := strings.Cut(s.Host, ".svc."); ok && domain != "" {
		s.Kind = "Service"
		if s.Name == "" {
			s.Name, s.Namespace, _ = strings.Cut(rest, ".")
		}
	} else if s.Host != "" {
		s.Kind = "ServiceEntry"
	}
}

// clusterName is what istiod puts into the names of clusters and chains: inbound-vip|80|http/v2|cart.shop.svc.cluster.local
type clusterName struct {
	host, subset string
	port         uint16
}

func parseClusterName(name string) (n clusterName) {
	parts := strings.Split(name, "|")
	if len(parts) != 4 {
		return n
	}
	port, err := strconv.ParseUint(cmp.Or(parts[1], "0"), 10, 16)
	if err != nil {
		return n
	}
	n = clusterName{host: parts[3], subset: parts[2], port: uint16(port)}
	if protocol, subset, ok := strings.Cut(n.subset, "/"); ok || protocol == "http" || protocol == "tcp" {
		n.subset = subset
	}
	return n
}

// endpoint names the pod of the last attempt.
func (c *Case) fillEndpoint(f *failures.Failure) {
	r := c.Record
	if r.UpstreamHost == "" || strings.HasPrefix(r.UpstreamHost, "envoy://") && !r.UpstreamAddress.IsValid() {
		return
	}
	f.Endpoint.Address = r.UpstreamAddress
	if p := r.Destination; p != nil && p.Name != "" && f.Service.Kind == "Service" { // else the name is the ServiceEntry's
		f.Endpoint.Kind, f.Endpoint.Name, f.Endpoint.Namespace = "Pod", p.Name, p.Namespace
	} else if !r.UpstreamAddress.IsValid() {
		f.Endpoint.Name = r.UpstreamHost
	}
}

// The limits of a connection pool, as a DestinationRule calls them.
const (
	MaxRequests    = "connectionPool.http.http2MaxRequests"
	MaxPending     = "connectionPool.http.http1MaxPendingRequests"
	MaxConnections = "connectionPool.tcp.maxConnections"
)

// most is the limit of the cluster that was reached.
func (c *Case) breakerLimit() uint32 {
	if c.Cluster == nil {
		return 0
	}
	limits := &c.Cluster.Config().CircuitBreakers
	switch c.Setting {
	case MaxRequests:
		return limits.MaxRequests
	case MaxPending:
		return limits.MaxPending
	case MaxConnections:
		return limits.MaxConnections
	}
	return 0
}

// missing tells apart why there is no endpoint to send to.
func (c *Case) diagnoseNoEndpoints(f *failures.Failure) {
	if c.Cluster == nil {
		return
	}
	hosts := c.Cluster.Hosts()
	f.Endpoints = len(hosts)
	switch {
	case len(hosts) > 0:
		f.Cause = failures.EndpointsEjected
	case f.Subset != "":
		f.Cause = failures.EmptySubset
	case c.Cluster.Config().DNS != nil:
		f.Cause = failures.NameNotFound
		for _, n := range c.Cluster.Config().DNS.Names[:1] {
			f.Said = failures.Clean(n.Host)
		}
	}
}
