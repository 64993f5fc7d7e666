package exchange

import (
	"net/netip"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
)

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
	if client, _ := e.x.ForwardedClient(); client.IsValid() {
		return true
	}
	list, hasHeader := e.fwd.req.Fields.Joined("x-forwarded-for")
	isOwnEntry := list == e.x.Conn.RemoteAddr.Addr().Unmap().String() // see appendPeerToXFF
	return hasHeader && !isOwnEntry
}
