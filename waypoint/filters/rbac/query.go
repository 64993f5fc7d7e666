package rbac

import (
	"net/netip"
	"sync"

	"google.golang.org/protobuf/types/known/structpb"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
)

// query is an exchange, or a connection, as authz sees it. Queries are reused, so that a decision does not allocate.
type authzQuery struct {
	request   authz.Request
	exchange  *filter.Exchange // nil for a connection
	conn      *filter.Conn
	peer      authz.Peer
	uriSANBuf [1]string

	// These record which attributes a decision depended on. See Reevaluate.
	readFilterOutput bool // headers, dynamic metadata or custom filter state
	readRoute        bool // the route's metadata
}

var queryPool = sync.Pool{New: func() any { return &authzQuery{} }}

// ofRequest makes the query of a request; it is to be released.
func newRequestQuery(x *filter.Exchange) *authzQuery {
	q := newConnQuery(x.Conn)
	q.exchange = x
	h, r := x.Request, &q.request
	r.HTTP = true
	r.Method, r.Scheme, r.Authority, r.Path = h.Method, h.Scheme, h.Authority, h.Path
	r.PathNormalized, r.IgnorePathParameters = true, x.IgnorePathParameters // the listener has done it
	if x.Record.DownstreamDirectRemote.IsValid() {                          // a header names the client
		r.RemoteIP, r.AlsoRemoteIP = x.Record.DownstreamRemote.Addr(), r.RemoteIP
	} else {
		r.AlsoRemoteIP = x.Claimed
	}
	r.Headers, r.Metadata = q, q
	return q
}

// ofConn makes the query of a connection; it is to be released.
func newConnQuery(c *filter.Conn) *authzQuery {
	q := queryPool.Get().(*authzQuery)
	q.conn = c
	remote := c.Remote.Addr().Unmap()
	q.request = authz.Request{
		FilterState: q,
		SourceIP:    remote, DirectRemoteIP: remote, RemoteIP: remote,
		Destination: netip.AddrPortFrom(c.Local.Addr().Unmap(), c.Local.Port()),
		ServerName:  c.RequestedServerName,
	}
	if !c.Local.IsValid() {
		q.request.Destination = netip.AddrPort{}
	}
	if c.TLS {
		q.peer = authz.Peer{DNSSANs: c.PeerDNSSANs, Subject: c.PeerSubject}
		if c.PeerURISAN != "" {
			q.uriSANBuf[0] = c.PeerURISAN
			q.peer.URISANs = q.uriSANBuf[:]
		}
		q.request.Peer = &q.peer
	}
	return q
}

// Allows reports whether chain allows the request. It counts and logs nothing, so
// other filters can use a policy as a match condition.
func Allows(chain authz.Chain, x *filter.Exchange) bool {
	q := newRequestQuery(x)
	defer q.release()
	return chain.Decide(&q.request).Allowed
}

func (q *authzQuery) release() {
	*q = authzQuery{}
	queryPool.Put(q)
}

// Header implements authz.Headers. Pseudo-headers are the request's own, save :protocol, which a policy of Envoy never sees: an
// HTTP/2 request with it has become one with upgrade.
func (q *authzQuery) Header(name string, i int) (string, bool) {
	if name == ":protocol" {
		return "", false
	}
	q.readFilterOutput = true
	return q.exchange.Request.Nth(name, i)
}

// FilterState implements authz.FilterState.
func (q *authzQuery) FilterState(key string) (string, bool) {
	if key != filter.PeerPrincipalKey {
		q.readFilterOutput = true
	}
	if q.exchange != nil {
		return q.exchange.FilterState(key)
	}
	return q.conn.State.Get(key)
}

// Metadata implements authz.Metadata.
func (q *authzQuery) Metadata(source authz.MetadataSource, namespace string) *structpb.Struct {
	if source == authz.DynamicMetadata {
		q.readFilterOutput = true
		return q.exchange.Metadata.Struct(namespace)
	}
	q.readRoute = true
	if q.exchange.Record.Metadata == nil {
		return nil
	}
	return q.exchange.Record.Metadata.Lookup(telemetry.MetadataRoute, namespace, nil).GetStructValue()
}
