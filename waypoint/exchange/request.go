package exchange

import (
	"cmp"
	"net/http"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"

	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
	"github.com/gowaypoint/gowaypoint/waypoint/h1"
	"github.com/gowaypoint/gowaypoint/waypoint/header"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
	"github.com/gowaypoint/gowaypoint/waypoint/route"
)

// prepare makes the head what filters, routes and the backend see; false: the request has been answered.
func (e *exchange) prepareRequest() bool {
	if !e.checkTarget() || (e.http.RejectUnderscores || e.http.DropUnderscores) && !e.checkUnderscores() ||
		!e.normalizePath() {
		return false
	}
	e.sanitizeHeaders()
	if !e.resolveClientAddress() || !e.checkUpgrade() { // may route the request, so not before path and headers are what policy will see
		return false
	}
	if !e.http.Proxy100Continue { // istiod sets it, and leaves the answer to the backend
		e.sendContinue()
	}
	e.assignRequestID()
	return true
}

// sendContinue asks a client that waits for it for the body. The backend is then not asked whether it wants one.
func (e *exchange) sendContinue() {
	h := &e.req
	if !strings.EqualFold(h.Fields.Value(header.Expect), "100-continue") {
		return
	}
	h.Fields.Del(header.Expect)
	interim := message.Head{Status: http.StatusContinue}
	if e.writeHead(&interim, false) == nil {
		_ = e.downstream.Flush() // a client that has gone shows when its body is read
	}
}

// normaliseHost takes off the authority what the manager says: a dot at the end of the name, and the port. CONNECT keeps its port, which says where to.
func (e *exchange) normalizeHost() {
	h := &e.req
	if !e.http.StripAnyPort && !e.http.StripMatchingPort && !e.http.StripHostDot || h.Method == http.MethodConnect {
		return
	}
	host, port := h.Authority, ""
	if i := strings.LastIndexByte(host, ':'); i > strings.LastIndexByte(host, ']') {
		host, port = host[:i], host[i:]
	}
	if e.http.StripHostDot {
		host = strings.TrimSuffix(host, ".")
	}
	if e.http.StripAnyPort || e.http.StripMatchingPort && port == ":"+strconv.Itoa(int(e.x.Conn.Local.Port())) {
		port = ""
	}
	if len(host)+len(port) < len(h.Authority) {
		h.Authority = host + port
	}
}

// checkTarget refuses what has no authority, or a path that is not one.
func (e *exchange) checkTarget() bool {
	h := &e.req
	e.normalizeHost()
	switch {
	case h.Authority == "":
		e.sendLocalReply(missingHost.reply())
	case h.Method == http.MethodConnect:
		return true // where it leads is for dispatch to say
	case !h1.ValidAuthority(h.Authority): // HTTP/1.1 has refused it already; HTTP/2 knows no such rule
		e.sendLocalReply(badAuthority.reply())
	case h.Path == "":
		e.sendLocalReply(missingPath.reply())
	case h.Path[0] != '/': // OPTIONS * is among them, as in Envoy
		e.sendLocalReply(relativePath.reply())
	default:
		return true
	}
	return false
}

// checkUpgrade lets through the protocols that the manager lists; CONNECT counts as one.
func (e *exchange) checkUpgrade() bool {
	token := e.req.Upgrade
	if e.req.Method == http.MethodConnect {
		token = "connect"
	}
	if token == "" {
		return true
	}
	for _, allowed := range e.http.Upgrades {
		if strings.EqualFold(allowed, token) {
			return true
		}
	}
	if r := e.matchRoute(); r != nil && r.Forward != nil && r.Forward.Upgrades[strings.ToLower(token)] {
		return true // the route allows it
	}
	e.sendLocalReply(upgradeRejected.replyWithReason(token))
	return false
}

// upgradeDenied tells whether the route forbids an upgrade that the manager allows.
func (e *exchange) routeForbidsUpgrade(f *route.Forward) bool {
	if e.req.Upgrade == "" {
		return false
	}
	allowed, listed := f.Upgrades[strings.ToLower(e.req.Upgrade)]
	return listed && !allowed
}

// normalisePath strips the fragment, which policy and backend could read differently, and normalises as the manager says.
func (e *exchange) normalizePath() bool {
	h := &e.req
	if h.Path == "" {
		return true
	}
	path, unescaped, ok := pathnorm.Normalize(pathnorm.StripFragment(h.Path), pathnorm.Options{
		Normalize:    e.http.NormalizePath,
		MergeSlashes: e.http.MergeSlashes,
		UnescapeSlashes: e.http.EscapedSlashes != hcmv3.HttpConnectionManager_IMPLEMENTATION_SPECIFIC_DEFAULT &&
			e.http.EscapedSlashes != hcmv3.HttpConnectionManager_KEEP_UNCHANGED,
	})
	switch {
	case !ok, unescaped && e.http.EscapedSlashes == hcmv3.HttpConnectionManager_REJECT_REQUEST:
		e.sendLocalReply(badPath.reply())
		return false
	case unescaped && e.http.EscapedSlashes == hcmv3.HttpConnectionManager_UNESCAPE_AND_REDIRECT:
		r := escapedSlashRedirect.reply()
		r.Headers = []string{"location", path}
		e.sendLocalReply(r)
		return false
	}
	h.Path = path
	return true
}

// dropped are headers that only a proxy in front of us could set, and no client is one.
//
// Those of the first group a backend takes for a proxy's word. Envoy passes a client's on when use_remote_address is false; ours drops
// them. Those of the second tell the router about timeouts, retries and tracing. Envoy drops them from requests that are not internal,
// and without internal_address_config none is: a client can't make the waypoint try again, wait longer or trace.
var internalHeaders = header.NewIDSet(
	header.XEnvoyPeerMetadata, header.XEnvoyPeerMetadataID,
	header.XEnvoyOriginalPath, header.XEnvoyOriginalHost, header.XEnvoyAttemptCount, header.XEnvoyInternal,
	header.XEnvoyExpectedRqTimeoutMs, header.XEnvoyDecoratorOperation,

	header.XEnvoyRetryOn, header.XEnvoyRetryGRPCOn, header.XEnvoyMaxRetries, header.XEnvoyUpstreamRqTimeoutMs,
	header.XEnvoyUpstreamRqPerTryTimeoutMs, header.XEnvoyForceTrace,
)

// droppedNames are the rest of the second group, which nothing here reads.
var internalHeaderNames = [...]string{
	"x-envoy-retriable-header-names", "x-envoy-retriable-status-codes", "x-envoy-hedge-on-per-try-timeout",
	"x-envoy-ip-tags",
	"x-envoy-original-url", "x-envoy-upstream-alt-stat-name", "x-envoy-upstream-rq-timeout-alt-response",
}

// droppedAtEdge say which service asks; with use_remote_address none of the mesh does.
var meshOnlyHeaderNames = [...]string{"x-envoy-downstream-service-cluster", "x-envoy-downstream-service-node"}

// sanitise drops what a client may not say, and adds what the backend may expect.
func (e *exchange) sanitizeHeaders() {
	h := &e.req
	if e.http.Tracer != nil && h.Fields.Has(header.XEnvoyDecoratorOperation) {
		e.operation = h.Fields.Value(header.XEnvoyDecoratorOperation)
	}
	h.Fields.DelFunc(func(f *header.Field) bool {
		if f.ID == header.Other {
			return strings.HasPrefix(f.Name, "x-envoy-") && slices.Contains(internalHeaderNames[:], f.Name) ||
				e.http.UseRemoteAddress && slices.Contains(meshOnlyHeaderNames[:], f.Name)
		}
		return internalHeaders.Has(f.ID) || f.ID == header.XForwardedClientCert && !e.keepsClientCert()
	})
	if routes := e.http.Routes; routes != nil {
		for _, name := range routes.InternalOnlyHeaders {
			h.Fields.DelName(name)
		}
	}
	scheme := "http"
	if e.x.Conn.TLS {
		scheme = "https"
	}
	atEdge := e.http.UseRemoteAddress && e.http.XFFTrustedHops == 0 // nobody in front of us is believed
	if !h.Fields.Has(header.XForwardedProto) || atEdge {
		h.Fields.Set(header.XForwardedProto, scheme)
	} else if h.Scheme == "" { // a gateway that took off the TLS says so, and a redirect has to lead back to it
		switch forwarded := h.Fields.Value(header.XForwardedProto); {
		case strings.EqualFold(forwarded, "https"):
			scheme = "https"
		case strings.EqualFold(forwarded, "http"):
			scheme = "http"
		}
	}
	h.Scheme = cmp.Or(h.Scheme, scheme)
	if local := e.x.Conn.Local; e.http.AppendXForwardedPort && local.IsValid() &&
		(atEdge || !h.Fields.Has(header.XForwardedPort)) {
		h.Fields.Set(header.XForwardedPort, strconv.Itoa(int(local.Port())))
	}
}

// keepsClientCert tells whether x-forwarded-client-cert of the client is passed on. Envoy forwards it only on connections
// with mutual TLS, unless ALWAYS_FORWARD_ONLY; a tunnel's inside has no TLS of its own. APPEND_FORWARD and SANITIZE_SET, which
// istiod sets on the HBONE port, concern CONNECT requests only, and those end here.
func (e *exchange) keepsClientCert() bool {
	mode := e.http.ClientCert
	return mode == hcmv3.HttpConnectionManager_ALWAYS_FORWARD_ONLY ||
		mode == hcmv3.HttpConnectionManager_FORWARD_ONLY && e.x.Conn.TLS
}

// identify gives the request its id and begins its span.
func (e *exchange) assignRequestID() {
	h := &e.req
	if h.Method == http.MethodConnect && h.Upgrade == "" && e.http.Tracer == nil {
		return // the CONNECT ends here: nobody would see an id
	}
	replace := e.http.UseRemoteAddress && !e.http.PreserveRequestID // whoever asks is outside of the mesh
	if e.http.GenerateRequestID && (replace || h.Fields.Value(header.XRequestID) == "") {
		h.Fields.Set(header.XRequestID, e.env.NewRequestID())
	}
	if e.http.Tracer != nil {
		e.startSpan()
	}
	e.rec.RequestID = h.Fields.Value(header.XRequestID)
}

// findClient sets Record.DownstreamRemote, the client address that policies,
// logs, rate limits and hashing use. It returns false if it has rejected the
// request. As in Envoy, the address depends on the connection manager:
//
//   - By default, it is the last entry of X-Forwarded-For, or one further to the
//     left for each trusted hop. The header is forwarded unchanged.
//   - With use_remote_address, the peer counts as the last entry.
//   - With original_ip_detection_extensions, see detectClient.
//
// If there is no such address, the client is the peer. For a CONNECT request it
// always is, because ipBlocks match that address. If [Env.Gateways] is set, the
// headers of other peers are not trusted, although DENY policies still see them.
func (e *exchange) resolveClientAddress() bool {
	if e.req.Method == http.MethodConnect {
		return true
	}
	r, fields, hops := &e.rec, &e.req.Fields, int(e.http.XFFTrustedHops)
	trusted := e.env.TrustedGateways.Matches(r.PeerPrincipal)
	if !trusted {
		fields.Del(header.XEnvoyExternalAddress)
	}
	if e.http.UseRemoteAddress {
		hops-- // the peer is the last of them
	}
	client, ok := addressFromXFF(fields, hops)
	if len(e.http.AddressDetectors) > 0 {
		var status int
		if client, status = e.detectClient(); status != 0 {
			rejection := noClientIP.reply()
			rejection.Status = status
			e.sendLocalReply(rejection)
			return false
		}
		ok = client.IsValid()
	}
	if ok && trusted {
		r.DownstreamRemote, r.DownstreamDirectRemote = netip.AddrPortFrom(client, 0), e.x.Conn.Remote
	} else if ok {
		e.x.Claimed = client
	}
	if e.http.UseRemoteAddress {
		e.setForwardedHeaders()
	}
	return true
}

// tellClient tells the backend who the client is, as a proxy at the edge of a mesh does.
func (e *exchange) setForwardedHeaders() {
	fields := &e.req.Fields
	if !e.http.SkipXFFAppend {
		e.appendPeerToXFF()
	}
	client := e.rec.DownstreamRemote.Addr()
	if !e.rec.DownstreamDirectRemote.IsValid() {
		client = client.Unmap()
	}
	if client.IsValid() {
		fields.Set(header.XEnvoyExternalAddress, client.String())
	}
}

// forwardedFor is the address in x-forwarded-for that has so many others behind it. Several lines are one list. As in Envoy, an address with
// a port or in brackets is none.
func addressFromXFF(fields *header.Fields, skip int) (netip.Addr, bool) {
	if skip < 0 || !fields.Has(header.XForwardedFor) {
		return netip.Addr{}, false
	}
	list, _ := fields.Joined("x-forwarded-for")
	for ; skip > 0; skip-- {
		comma := strings.LastIndexByte(list, ',')
		if comma < 0 {
			return netip.Addr{}, false
		}
		list = list[:comma]
	}
	return parseClientIP(list[strings.LastIndexByte(list, ',')+1:])
}
