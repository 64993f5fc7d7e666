package rbac

import (
	"net/netip"
	"sync"

	"google.golang.org/protobuf/types/known/structpb"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
)

// A requestAttributes gives the policy engine in package authz access to the
// attributes of an HTTP request or a connection. Values are pooled, so that
// making an authorization decision does not allocate.
type requestAttributes struct {
	authzRequest      authz.Request
	exchange          *filter.Exchange // nil for a connection
	conn              *filter.Conn
	peer              authz.Peer
	peerURISANStorage [1]string

	// These fields record which attributes a decision depended on. See
	// [commonRBACFilter.Reevaluate].
	readMutable          bool // headers, dynamic metadata or custom filter state
	wasRouteMetadataRead bool
}

var queryPool = sync.Pool{New: func() any { return &requestAttributes{} }}

// newHTTPRequestAttributes returns a pooled query for the request x. The caller
// must release it.
func newHTTPRequestAttributes(x *filter.Exchange) *requestAttributes {
	q := newConnQuery(x.Conn)
	q.exchange = x
	h, r := x.Request, &q.authzRequest
	r.HTTP = true
	r.Method, r.Scheme, r.Authority, r.Path = h.Method, h.Scheme, h.Authority, h.Path
	// The listener has normalized the path.
	r.PathNormalized, r.IgnorePathParameters = true, x.IgnorePathParameters
	// The client address is from a header.
	if x.Record.DownstreamDirectRemote.IsValid() {
		r.RemoteIP, r.AlsoRemoteIP = x.Record.DownstreamRemote.Addr(), r.RemoteIP
	} else {
		r.AlsoRemoteIP = x.UntrustedClientAddr
	}
	r.Headers, r.Metadata = q, q
	return q
}

// newConnQuery returns a pooled query for the connection c. The caller must
// release it.
func newConnQuery(c *filter.Conn) *requestAttributes {
	q := queryPool.Get().(*requestAttributes)
	q.conn = c
	remote := c.RemoteAddr.Addr().Unmap()
	q.authzRequest = authz.Request{
		FilterState: q,
		SourceIP:    remote, DirectRemoteIP: remote, RemoteIP: remote,
		Destination: netip.AddrPortFrom(c.LocalAddr.Addr().Unmap(), c.LocalAddr.Port()),
		ServerName:  c.ServerName,
	}
	if !c.LocalAddr.IsValid() {
		q.authzRequest.Destination = netip.AddrPort{}
	}
	if c.TLS {
		q.peer = authz.Peer{DNSSANs: c.PeerDNSSANs, Subject: c.PeerSubject}
		if c.PeerURISAN != "" {
			q.peerURISANStorage[0] = c.PeerURISAN
			q.peer.URISANs = q.peerURISANStorage[:]
		}
		q.authzRequest.Peer = &q.peer
	}
	return q
}

// PoliciesAllowRequest reports whether the given chain of authorization
// policies allows the request x. It updates no metrics and logs nothing, so
// other filters can use a policy as a match condition.
func PoliciesAllowRequest(chain authz.Chain, x *filter.Exchange) bool {
	q := newHTTPRequestAttributes(x)
	defer q.release()
	return chain.Decide(&q.authzRequest).Allowed
}

func (q *requestAttributes) release() {
	*q = requestAttributes{}
	queryPool.Put(q)
}

// Header implements [authz.Headers]. It returns the request's headers and
// pseudo-headers, except :protocol. Envoy's policies never see :protocol,
// because Envoy converts such an HTTP/2 request to an upgrade request first.
func (q *requestAttributes) Header(name string, i int) (string, bool) {
	if name == ":protocol" {
		return "", false
	}
	q.readMutable = true
	return q.exchange.Request.NthHeaderValue(name, i)
}

// FilterState implements [authz.FilterState].
func (q *requestAttributes) FilterState(key string) (string, bool) {
	if key != filter.PeerPrincipalKey {
		q.readMutable = true
	}
	if q.exchange != nil {
		return q.exchange.FilterState(key)
	}
	return q.conn.FilterState.Get(key)
}

// Metadata implements [authz.Metadata].
func (q *requestAttributes) Metadata(source authz.MetadataSource, namespace string) *structpb.Struct {
	if source == authz.DynamicMetadata {
		q.readMutable = true
		return q.exchange.Metadata.NamespaceAsStruct(namespace)
	}
	q.wasRouteMetadataRead = true
	if q.exchange.Record.Metadata == nil {
		return nil
	}
	return q.exchange.Record.Metadata.Lookup(telemetry.MetadataRoute, namespace, nil).GetStructValue()
}
