package exchange

import (
	"cmp"
	"net/http"
	"slices"
	"strconv"
	"strings"

	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"

	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
	"github.com/gowaypoint/gowaypoint/waypoint/route"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/h1"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// prepareRequest validates, normalizes and sanitizes the request headers before
// filters and routes see them. It returns false if it has rejected the request.
func (e *exchange) prepareRequest() bool {
	if !e.checkTarget() {
		return false
	}
	if e.fwd.req.Method == "QUERY" && e.fwd.req.Fields.Value(header.ContentType) == "" { // RFC 10008, as in Envoy
		e.sendLocalReply(endReasonQueryWithoutType.localReply())
		return false
	}
	if (e.hcm.RejectUnderscores || e.hcm.DropUnderscores) && !e.checkUnderscores() {
		return false
	}
	if !e.normalizePath() {
		return false
	}
	e.sanitizeHeaders()
	// checkUpgrade may route the request, so the path and headers must already
	// be in the form that policies see.
	if !e.resolveClientAddress() {
		return false
	}
	e.selectChainVersion()
	if !e.checkUpgrade() {
		return false
	}
	// istiod sets this, which leaves the 100 response to the backend.
	if !e.hcm.Proxy100Continue {
		e.send100Continue()
	}
	e.assignRequestID()
	return true
}

// send100Continue sends 100 Continue if the client expects it. It removes the
// Expect header, so that the backend does not send a second one.
func (e *exchange) send100Continue() {
	h := &e.fwd.req
	if !strings.EqualFold(h.Fields.Value(header.Expect), "100-continue") {
		return
	}
	h.Fields.Del(header.Expect)
	interim := message.Head{Status: http.StatusContinue}
	if e.writeHead(&interim, false) == nil {
		_ = e.downstream.Flush() // errors surface when the body is read
	}
}

// normalizeHost strips a trailing dot and the port from the authority, if the
// connection manager is configured to. A CONNECT request is left unchanged,
// because its port is part of the destination.
func (e *exchange) normalizeHost() {
	h := &e.fwd.req
	if (!e.hcm.StripAnyPort && !e.hcm.StripMatchingPort && !e.hcm.StripHostDot) ||
		h.Method == http.MethodConnect {
		return
	}
	host, port := h.Authority, ""
	if i := strings.LastIndexByte(host, ':'); i > strings.LastIndexByte(host, ']') {
		host, port = host[:i], host[i:]
	}
	if e.hcm.StripHostDot {
		host = strings.TrimSuffix(host, ".")
	}
	if e.hcm.StripAnyPort ||
		(e.hcm.StripMatchingPort && port == ":"+strconv.Itoa(int(e.x.Conn.LocalAddr.Port()))) {
		port = ""
	}
	if len(host)+len(port) < len(h.Authority) {
		h.Authority = host + port
	}
}

// checkTarget normalizes the authority and validates the authority and path. It
// returns false if it has rejected the request.
func (e *exchange) checkTarget() bool {
	h := &e.fwd.req
	e.normalizeHost()
	switch {
	case h.Authority == "":
		e.sendLocalReply(endReasonMissingHost.localReply())
	case h.Method == http.MethodConnect:
		return true // the internal listener checks the target
	case !h1.ValidAuthority(h.Authority):
		// The HTTP/1.1 codec already checks this, but HTTP/2 has no such rule.
		e.sendLocalReply(endReasonBadAuthority.localReply())
	case h.Path == "":
		e.sendLocalReply(endReasonMissingPath.localReply())
	case h.Path[0] != '/': // includes OPTIONS *, as in Envoy
		e.sendLocalReply(endReasonRelativePath.localReply())
	default:
		return true
	}
	return false
}

// checkUpgrade rejects an upgrade that neither the connection manager nor the
// route allows, and then returns false. CONNECT counts as an upgrade.
func (e *exchange) checkUpgrade() bool {
	token := e.fwd.req.Upgrade
	if e.fwd.req.Method == http.MethodConnect {
		token = "connect"
	}
	if token == "" {
		return true
	}
	for _, allowed := range e.hcm.Upgrades {
		if strings.EqualFold(allowed, token) {
			return true
		}
	}
	if r := e.matchRoute(); r != nil && r.Forward != nil && r.Forward.Upgrades[strings.ToLower(token)] {
		return true // the route allows it
	}
	e.sendLocalReply(endReasonUpgradeRejected.explainedReply(token))
	return false
}

// routeForbidsUpgrade reports whether the route f disables the requested
// upgrade, which overrides the connection manager.
func (e *exchange) routeForbidsUpgrade(f *route.Forward) bool {
	if e.fwd.req.Upgrade == "" {
		return false
	}
	allowed, listed := f.Upgrades[strings.ToLower(e.fwd.req.Upgrade)]
	return listed && !allowed
}

// normalizePath strips the URL fragment, which policies and the backend could
// interpret differently, and applies the connection manager's path
// normalization. It returns false if it has rejected or redirected the request.
func (e *exchange) normalizePath() bool {
	h := &e.fwd.req
	if h.Path == "" {
		return true
	}
	slashes := e.hcm.EscapedSlashes
	path, unescaped, ok := pathnorm.Normalize(pathnorm.StripFragment(h.Path), pathnorm.Options{
		Normalize:    e.hcm.NormalizePath,
		MergeSlashes: e.hcm.MergeSlashes,
		UnescapeSlashes: slashes != hcmv3.HttpConnectionManager_IMPLEMENTATION_SPECIFIC_DEFAULT &&
			slashes != hcmv3.HttpConnectionManager_KEEP_UNCHANGED,
	})
	switch {
	case !ok, unescaped && slashes == hcmv3.HttpConnectionManager_REJECT_REQUEST:
		e.sendLocalReply(endReasonBadPath.localReply())
		return false
	case unescaped && slashes == hcmv3.HttpConnectionManager_UNESCAPE_AND_REDIRECT:
		r := endReasonEscapedSlashRedirect.localReply()
		r.Headers = []string{"location", path}
		e.sendLocalReply(r)
		return false
	}
	h.Path = path
	return true
}

// assignRequestID sets x-request-id if necessary, stores it in the telemetry
// record, and starts the request's span.
func (e *exchange) assignRequestID() {
	h := &e.fwd.req
	if h.Method == http.MethodConnect && h.Upgrade == "" && e.hcm.Tracer == nil {
		// The CONNECT request is not forwarded, so an ID would be unused.
		return
	}
	// The client is outside the mesh.
	replace := e.hcm.UseRemoteAddress && !e.hcm.PreserveRequestID
	if e.hcm.GenerateRequestID && (replace || h.Fields.Value(header.XRequestID) == "") {
		h.Fields.Set(header.XRequestID, e.fwd.proxy.NewRequestID())
	}
	if e.hcm.Tracer != nil {
		e.startSpan()
	}
	e.fwd.rec.RequestID = h.Fields.Value(header.XRequestID)
}

// internalHeaders lists the headers that the proxy removes from every client
// request, because only a trusted proxy may set them. There are two groups.
//
// The first group holds headers that backends assume were set by a proxy, such
// as x-envoy-peer-metadata and x-envoy-decorator-operation. Unlike this proxy,
// Envoy forwards a client's values for these when use_remote_address is false.
//
// The second group controls timeouts, retries and tracing. Removing these
// headers stops a client from making the waypoint retry, wait longer or trace.
// Envoy also removes them from external requests, and without
// internal_address_config every request is external.
var internalHeaders = header.NewIDSet(
	header.XEnvoyPeerMetadata, header.XEnvoyPeerMetadataID,
	header.XEnvoyInternal, header.XEnvoyDecoratorOperation,

	header.XEnvoyRetryOn, header.XEnvoyRetryGRPCOn, header.XEnvoyMaxRetries, header.XEnvoyUpstreamRqTimeoutMs,
	header.XEnvoyUpstreamRqPerTryTimeoutMs, header.XEnvoyExpectedRqTimeoutMs, header.XEnvoyForceTrace,
)

// gatewayHeaders lists the headers with which an ingress gateway describes the
// original request to the application. They are forwarded from the callers
// whose x-forwarded-for is trusted.
var gatewayHeaders = header.NewIDSet(header.XEnvoyOriginalPath, header.XEnvoyOriginalHost, header.XEnvoyAttemptCount)

// originalTargetHeaders are the [gatewayHeaders] that Envoy removes whenever
// use_remote_address is set, even if it trusts some hops.
var originalTargetHeaders = header.NewIDSet(header.XEnvoyOriginalPath, header.XEnvoyOriginalHost)

// internalHeaderNames lists more x-envoy-* control headers that the proxy
// removes from every client request, in addition to [internalHeaders]. They are
// listed by name because the proxy never reads them, and so defines no
// [header.ID] constants for them.
var internalHeaderNames = [...]string{
	"x-envoy-retriable-header-names", "x-envoy-retriable-status-codes", "x-envoy-hedge-on-per-try-timeout",
	"x-envoy-ip-tags", "x-envoy-original-url", "x-envoy-upstream-alt-stat-name",
	"x-envoy-upstream-rq-timeout-alt-response", "x-envoy-upstream-stream-duration-ms",
}

// callerHeaders are headers that identify the calling service. They are removed
// if use_remote_address is set, because the client is then outside the mesh.
var callerHeaders = [...]string{"x-envoy-downstream-service-cluster", "x-envoy-downstream-service-node"}

// sanitizeHeaders removes the headers that a client must not set, and sets
// x-forwarded-proto, x-forwarded-port and the scheme.
func (e *exchange) sanitizeHeaders() {
	h := &e.fwd.req
	if e.hcm.Tracer != nil && h.Fields.Has(header.XEnvoyDecoratorOperation) {
		e.gatewaySpanName = h.Fields.Value(header.XEnvoyDecoratorOperation)
	}
	h.Fields.DelFunc(func(f *header.Field) bool {
		if f.WellKnownID == header.Other {
			return (strings.HasPrefix(f.Name, "x-envoy-") && slices.Contains(internalHeaderNames[:], f.Name)) ||
				(e.hcm.UseRemoteAddress && slices.Contains(callerHeaders[:], f.Name))
		}
		return internalHeaders.Has(f.WellKnownID) ||
			(e.hcm.UseRemoteAddress && originalTargetHeaders.Has(f.WellKnownID)) ||
			(f.WellKnownID == header.XForwardedClientCert && !e.forwardsXFCC())
	})
	if routes := e.hcm.Routes; routes != nil {
		for _, name := range routes.InternalOnlyHeaders {
			h.Fields.DelByName(name)
		}
	}
	scheme := "http"
	if e.x.Conn.TLS {
		scheme = "https"
	}
	// No downstream proxy is trusted.
	atEdge := e.hcm.UseRemoteAddress && e.hcm.XFFTrustedHops == 0
	if h.Fields.HasAny(gatewayHeaders) {
		switch {
		case atEdge:
			h.Fields.DelFunc(func(f *header.Field) bool { return gatewayHeaders.Has(f.WellKnownID) })
		case !e.fwd.proxy.trustedGateways().Matches(e.fwd.rec.PeerPrincipal):
			e.removeUntrustedHeaders(gatewayHeaders)
		case h.Fields.Has(header.XEnvoyOriginalPath):
			e.fwd.rec.OriginalPathFromClient = true
		}
	}
	if !h.Fields.Has(header.XForwardedProto) || atEdge {
		h.Fields.Set(header.XForwardedProto, scheme)
	} else if h.Scheme == "" {
		// A gateway that terminated TLS reports the original scheme, which
		// redirects must use.
		forwarded := h.Fields.Value(header.XForwardedProto)
		switch {
		case strings.EqualFold(forwarded, "https"):
			scheme = "https"
		case strings.EqualFold(forwarded, "http"):
			scheme = "http"
		}
	}
	h.Scheme = cmp.Or(strings.ToLower(h.Scheme), scheme)
	local := e.x.Conn.LocalAddr
	if e.hcm.AppendXForwardedPort && local.Port() != 0 && (atEdge || !h.Fields.Has(header.XForwardedPort)) {
		h.Fields.Set(header.XForwardedPort, strconv.Itoa(int(local.Port())))
	}
}

// forwardsXFCC reports whether the client's x-forwarded-client-cert header is
// passed to the upstream. As in Envoy, the mode ALWAYS_FORWARD_ONLY always
// passes it, and FORWARD_ONLY passes it only on mutual TLS connections. A
// connection inside an HBONE tunnel does not count as mutual TLS.
//
// istiod sets the modes APPEND_FORWARD and SANITIZE_SET on the HBONE port. They
// have no effect there, because that port serves only CONNECT requests, which
// are not forwarded.
func (e *exchange) forwardsXFCC() bool {
	mode := e.hcm.ClientCert
	return mode == hcmv3.HttpConnectionManager_ALWAYS_FORWARD_ONLY ||
		(mode == hcmv3.HttpConnectionManager_FORWARD_ONLY && e.x.Conn.TLS)
}
