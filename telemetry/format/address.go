package format

import (
	"net/netip"
	"strconv"
	"strings"
)

type addressForm uint8

const (
	withPort addressForm = iota
	withoutPort
	onlyPort
)

func addressOperator(form addressForm, get func(*record) netip.AddrPort) operator {
	return func(dst []byte, r *record) ([]byte, valueKind) {
		a := get(r)
		switch {
		case !a.IsValid():
			return dst, kindAbsent
		case form == withoutPort:
			return a.Addr().AppendTo(dst), kindString
		case form == onlyPort:
			return strconv.AppendUint(dst, uint64(a.Port()), 10), kindRawJSON
		}
		return a.AppendTo(dst), kindString
	}
}

// masked is an …_ADDRESS_WITHOUT_PORT operator: with an argument the address is cut to so many bits, "10.1.0.0/16"; an argument that is
// no number has no effect, as in Envoy. What is no IP address prints as it is, or as nothing if it is to be cut.
func maskedAddressBuilder(
	get func(*record) netip.AddrPort, internal func(*record) string,
) func(token, Options) (operator, error) {
	return func(p token, _ Options) (operator, error) {
		bits := -1
		if n, err := strconv.ParseInt(strings.TrimSpace(p.arg), 10, 32); err == nil && n >= 0 {
			bits = int(n)
		}
		plain := addressOperator(withoutPort, get)
		return func(dst []byte, r *record) ([]byte, valueKind) {
			if s := internal(r); s != "" {
				if bits < 0 {
					dst = append(dst, s...)
				}
				return dst, kindString
			}
			a := get(r)
			if bits < 0 || !a.IsValid() {
				return plain(dst, r)
			}
			prefix, err := a.Addr().Prefix(min(bits, a.Addr().BitLen()))
			if err != nil {
				return dst, kindAbsent
			}
			return prefix.AppendTo(dst), kindString
		}, nil
	}
}

func noInternalAddress(*record) string { return "" }

func upstreamRemoteInternal(r *record) string {
	if r.Link != nil && r.UpstreamInternal() {
		return r.UpstreamHost
	}
	return ""
}

func upstreamRemote(r *record) netip.AddrPort {
	if r.Link == nil {
		return netip.AddrPort{}
	}
	return r.UpstreamAddress
}

func upstreamLocal(r *record) netip.AddrPort {
	if r.Link == nil {
		return netip.AddrPort{}
	}
	return r.Link.Local
}

func upstreamLocalInternal(r *record) string {
	if r.Link == nil {
		return ""
	}
	return r.Link.LocalText
}

// upstreamPort is the port of an address that may be one inside of Envoy: that has none, which is no value in JSON and empty text.
func upstreamPortBuilder(
	get func(*record) netip.AddrPort, internal func(*record) string,
) func(token, Options) (compiledCommand, error) {
	port := addressOperator(onlyPort, get)
	in := func(k valueKind) operator {
		return func(dst []byte, r *record) ([]byte, valueKind) {
			if internal(r) != "" {
				return dst, k
			}
			return port(dst, r)
		}
	}
	b := compiledCommand{textOp: in(kindString), jsonOp: in(kindAbsent)}
	return func(token, Options) (compiledCommand, error) { return b, nil }
}

func downstreamLocal(r *record) netip.AddrPort { return r.DownstreamLocal }

func downstreamRemote(r *record) netip.AddrPort { return r.DownstreamRemote }

func directRemote(r *record) netip.AddrPort {
	if r.DownstreamDirectRemote.IsValid() {
		return r.DownstreamDirectRemote
	}
	return r.DownstreamRemote
}

// endpointID is the part of an address inside of Envoy that names the endpoint: 10.1.2.3:8080 of
// envoy://connect_originate/10.1.2.3:8080. An IP address has none, which prints as empty text.
func appendEndpointID(dst []byte, r *record) ([]byte, valueKind) {
	switch {
	case r.Link == nil:
		return dst, kindAbsent
	case r.UpstreamInternal():
		_, rest, _ := strings.Cut(r.UpstreamHost, "://")
		_, id, _ := strings.Cut(rest, "/")
		return append(dst, id...), kindString
	}
	return dst, kindString
}

// hostWithoutPort is the endpoint's name without its port.
func appendHostWithoutPort(dst []byte, r *record) ([]byte, valueKind) {
	if r.UpstreamHost == "" {
		return dst, kindAbsent
	}
	return append(dst, stripPort(r.UpstreamHost)...), kindString
}

// stripPort removes ":8080".
func stripPort(s string) string {
	if i := strings.LastIndexByte(s, ':'); i >= 0 {
		if _, err := strconv.ParseUint(s[i+1:], 10, 16); err == nil {
			return s[:i]
		}
	}
	return s
}

// attempted lists the endpoints of all attempts that there was a connection for, of TCP those of all; ports may be left out of those
// that have an IP address.
func attemptedHostsOperator(formatHost func(string) string) operator {
	return func(dst []byte, r *record) ([]byte, valueKind) {
		start := len(dst)
		for h := range strings.SplitSeq(r.EarlierHosts, ",") {
			if h != "" {
				dst = append(append(dst, formatHost(h)...), ',')
			}
		}
		switch {
		case r.UpstreamHost != "" && (r.Link != nil || r.Protocol == ""):
			return append(dst, formatHost(r.UpstreamHost)...), kindString
		case len(dst) == start:
			return dst, kindAbsent
		}
		return dst[:len(dst)-1], kindString
	}
}

func keepPort(s string) string { return s }

// ipWithoutPort leaves addresses inside of Envoy as they are.
func stripIPPort(s string) string {
	if a, err := netip.ParseAddrPort(s); err == nil {
		return a.Addr().String()
	}
	return s
}
