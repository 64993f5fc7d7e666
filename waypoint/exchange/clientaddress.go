package exchange

import (
	"net/http"
	"net/netip"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
)

// resolveClientAddress determines the client's IP address and stores it in
// Record.DownstreamRemote. Logs, rate limits and hashing use that
// address. The result is false if the request was rejected.
//
// As in Envoy, the connection manager's settings select the address:
//
//   - By default, it is the last entry of X-Forwarded-For. Each trusted hop
//     moves one entry to the left. The header is forwarded unchanged.
//   - With use_remote_address, the connection's remote address counts as the
//     last entry.
//   - With original_ip_detection_extensions, see detectClientAddress.
//
// If these rules yield no address, the connection's remote address is used. A
// CONNECT request always uses the remote address, because ipBlocks are matched
// against it.
//
// If the user has listed the gateways, only they can set that address. With or without
// the list, policies must allow both the header's address and the own address of a client
// that is not a gateway.
func (e *exchange) resolveClientAddress() bool {
	if e.fwd.req.Method == http.MethodConnect {
		return true
	}
	r := &e.fwd.rec
	fields := &e.fwd.req.Fields
	hops := int(e.hcm.XFFTrustedHops)
	trusted := e.fwd.proxy.trustedGateways().Matches(r.PeerPrincipal)
	if !trusted {
		e.removeUntrustedHeaders(header.NewIDSet(header.XEnvoyExternalAddress))
	}
	if e.hcm.UseRemoteAddress {
		hops-- // the peer counts as the last hop
	}
	client, ok := addressFromXFF(fields, hops)
	if len(e.hcm.AddressDetectors) > 0 {
		var status int
		if client, status = e.detectClientAddress(); status != 0 {
			rejection := endReasonNoClientIP.localReply()
			rejection.Status = status
			e.sendLocalReply(rejection)
			return false
		}
		ok = client.IsValid()
	}
	if ok {
		e.x.ForwardedClient = client
	}
	if ok && trusted {
		r.DownstreamRemote = netip.AddrPortFrom(client, 0)
		r.DownstreamDirectRemote = e.x.Conn.RemoteAddr
		e.x.ForwardedByGateway = e.isFromGateway()
	}
	if e.hcm.UseRemoteAddress {
		e.setForwardedHeaders()
	}
	return true
}

// setForwardedHeaders passes the client's address to the backend in
// x-forwarded-for and x-envoy-external-address, as an edge proxy does.
func (e *exchange) setForwardedHeaders() {
	fields := &e.fwd.req.Fields
	if !e.hcm.SkipXFFAppend {
		e.appendPeerToXFF()
	}
	client := e.fwd.rec.DownstreamRemote.Addr()
	if !e.fwd.rec.DownstreamDirectRemote.IsValid() {
		client = client.Unmap()
	}
	if client.IsValid() {
		fields.Set(header.XEnvoyExternalAddress, client.String())
	}
}

// addressFromXFF returns the rightmost address in x-forwarded-for after
// ignoring the given number of entries at the end. Repeated headers form one
// list. As in Envoy, an entry with a port or in brackets is invalid.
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

// detectClientAddress determines the client's IP address with the connection
// manager's original_ip_detection_extensions, and returns the first address
// that one of them finds. The address is invalid if none does. rejectStatus is
// not 0 if an extension rejects the request.
func (e *exchange) detectClientAddress() (client netip.Addr, rejectStatus int) {
	fields := &e.fwd.req.Fields
	for i := range e.hcm.AddressDetectors {
		d := &e.hcm.AddressDetectors[i]
		client, ok := runAddressDetector(d, fields, e.x.Conn.RemoteAddr.Addr().Unmap())
		if d.AppendPeer {
			e.appendPeerToXFF()
		}
		if ok {
			return client, 0
		}
		if d.RejectStatus != 0 {
			return netip.Addr{}, d.RejectStatus
		}
	}
	return netip.Addr{}, 0
}

// runAddressDetector returns the client's address according to d, or false if d
// finds none.
func runAddressDetector(d *compiled.AddressDetector, fields *header.Fields, peer netip.Addr) (netip.Addr, bool) {
	switch {
	case d.Header != "":
		value, _ := fields.Get(d.Header)
		return parseClientIP(value)
	case len(d.TrustedRanges) == 0:
		return addressFromXFF(fields, d.TrustedHops)
	}
	trusted := func(a netip.Addr) bool {
		return slices.ContainsFunc(d.TrustedRanges, func(p netip.Prefix) bool { return p.Contains(a) })
	}
	if !trusted(peer) {
		return netip.Addr{}, false
	}
	list, _ := fields.Joined("x-forwarded-for")
	for {
		comma := strings.LastIndexByte(list, ',')
		client, ok := parseClientIP(list[comma+1:])
		if !ok || comma < 0 || !trusted(client) {
			return client, ok
		}
		list = list[:comma]
	}
}

// parseClientIP parses an IP address without a port, brackets or a zone.
func parseClientIP(s string) (netip.Addr, bool) {
	a, err := netip.ParseAddr(strings.Trim(s, " \t"))
	return a, err == nil && a.Zone() == ""
}

// appendPeerToXFF adds the address of the connection's peer to X-Forwarded-For.
func (e *exchange) appendPeerToXFF() {
	peer := e.x.Conn.RemoteAddr.Addr().Unmap()
	if !peer.IsValid() {
		return
	}
	list, _ := e.fwd.req.Fields.Joined("x-forwarded-for")
	if list != "" {
		list += ","
	}
	e.fwd.req.Fields.Set(header.XForwardedFor, list+peer.String())
}

// isForwarded reports whether the caller has named another client, even if that claim is
// untrusted or is no valid address.
func (e *exchange) isForwarded() bool {
	if e.x.ForwardedClient.IsValid() {
		return true
	}
	list, hasHeader := e.fwd.req.Fields.Joined("x-forwarded-for")
	isOwnEntry := list == e.x.Conn.RemoteAddr.Addr().Unmap().String() // see appendPeerToXFF
	return hasHeader && !isOwnEntry
}

// trustedGateways returns the identities of [Proxy.SetTrustedGateways].
func (px *Proxy) trustedGateways() compiled.IdentityPatterns {
	if ids := px.gateways.Load(); ids != nil {
		return *ids
	}
	return nil
}
