package authz

import (
	"fmt"
	"net/netip"
	"strconv"
	"strings"
	"unsafe"
)

// certificate tests the names of the peer's certificate. A peer of whom no name is known may have a certificate without
// names, or none: that there is one is then possible.
func (e *evaluation) matchCertificate(c *Certificate, r matchMode) bool {
	peer := e.request.Peer
	if peer == nil {
		return false
	}
	if c.Names == AnyName {
		return r == possibleMatch || len(peer.URISANs) > 0 || len(peer.DNSSANs) > 0 || peer.Subject != ""
	}
	var scratch [1]string
	names := peer.namesOfKind(c.Names, &scratch)
	if c.Joined && len(names) > 1 {
		return e.matchAppended(func(b []byte) []byte {
			for i, name := range names {
				if i > 0 {
					b = append(b, ',')
				}
				b = append(b, name...)
			}
			return b
		}, &c.Pattern, r)
	}
	for _, name := range names {
		if c.Host != "" {
			if hostMatchesDNSName(c.Host, name) {
				return true
			}
		} else if c.Pattern.match(name, r) {
			return true
		}
	}
	return false
}

// names returns those of one kind. An empty subject is none; room is where a subject is put, so that it is not allocated.
func (p *Peer) namesOfKind(kind CertificateNames, scratch *[1]string) []string {
	switch {
	case kind == URINames:
		return p.URISANs
	case kind == DNSNames:
		return p.DNSSANs
	case p.Subject != "":
		scratch[0] = p.Subject
		return scratch[:]
	}
	return nil
}

// hostHasName compares a host in lower case with a DNS name from a certificate, of which the first label may hold one "*".
// As in Envoy, letters are compared without case, and an A-label ("xn--…") holds no wildcard.
func hostMatchesDNSName(host, name string) bool {
	if equalFold(name, host) {
		return true
	}
	label, domain, ok := strings.Cut(host, ".")
	pattern, of, wild := strings.Cut(name, ".")
	if !ok || !wild || !equalFold(of, domain) || len(pattern) >= 4 && equalFold(pattern[:4], "xn--") {
		return false
	}
	head, tail, ok := strings.Cut(pattern, "*")
	if !ok || strings.Contains(tail, "*") || len(head)+len(tail) > len(label) {
		return false
	}
	return equalFold(head, label[:len(head)]) && equalFold(tail, label[len(label)-len(tail):])
}

func equalFold(v, lower string) bool { return len(v) == len(lower) && equalFoldASCII(v, lower) }

// addressText tests the text of an address or of the destination's port. One that is not known possibly matches. An IPv4 address
// in IPv6 form is read as it is written, and possibly as IPv4: see within.
func (e *evaluation) matchAddressText(c *AddressText, r matchMode) bool {
	if also := e.alternateAddress(c.Of, r); also.IsValid() && e.matchFormattedAddress(also, c, r) {
		return true
	}
	return e.matchFormattedAddress(e.address(c.Of), c, r)
}

func (e *evaluation) matchFormattedAddress(addr netip.Addr, c *AddressText, r matchMode) bool {
	addr = addr.WithZone("")
	if !addr.IsValid() {
		return r == possibleMatch
	}
	if c.Port {
		port := e.request.Destination.Port()
		return e.matchAppended(func(b []byte) []byte { return strconv.AppendUint(b, uint64(port), 10) }, &c.Pattern, r)
	}
	return e.matchAppended(addr.AppendTo, &c.Pattern, r) ||
		r == possibleMatch && addr.Is4In6() && e.matchAppended(addr.Unmap().AppendTo, &c.Pattern, r)
}

// text tests what appendText writes, without making a string of it.
func (e *evaluation) matchAppended(appendText func([]byte) []byte, p *Pattern, r matchMode) bool {
	buf := e.set.bufferPool.Get().(*[]byte)
	defer e.set.bufferPool.Put(buf)
	b := appendText((*buf)[:0])
	*buf = b
	// No copy: the test does not keep the string, and the buffer is not written until it goes back to the pool.
	return p.match(unsafe.String(unsafe.SliceData(b), len(b)), r)
}

func (e *evaluation) describeCertificate(c *Certificate) Reason {
	kind := [...]string{AnyName: "", URINames: " URI names", DNSNames: " DNS names", Subject: " subject"}[c.Names]
	x := Reason{Attribute: "TLS peer's certificate" + kind, Wanted: c.Pattern.String(), Got: "no TLS"}
	switch {
	case c.Names == AnyName:
		x.Wanted = "verified"
	case c.Host != "":
		x.Wanted = "a name valid for host " + strconv.Quote(c.Host)
	}
	peer := e.request.Peer
	if peer == nil {
		return x
	}
	if c.Names == AnyName {
		x.Got = e.describePeer(&Authenticated{}).Got
		return x
	}
	x.Got = "none"
	if names := peer.namesOfKind(c.Names, &[1]string{}); len(names) > 0 {
		x.Got = fmt.Sprintf("%q", names)
	}
	return x
}

// String names the address in explanations.
func (a Address) String() string {
	return [...]string{
		SourceIP: "source", DirectRemoteIP: "direct remote", RemoteIP: "remote", DestinationIP: "destination",
	}[a]
}
