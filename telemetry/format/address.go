package format

import (
	"net/netip"
	"strconv"
	"strings"
)

type addressPrintMode uint8

const (
	addressWithPort addressPrintMode = iota
	addressWithoutPort
	addressPortOnly
)

func addressOperator(form addressPrintMode, getAddress func(*record) netip.AddrPort) operator {
	return func(dst []byte, r *record) ([]byte, valueKind) {
		a := getAddress(r)
		switch {
		case !a.IsValid():
			return dst, kindAbsent
		case form == addressWithoutPort:
			return a.Addr().AppendTo(dst), kindString
		case form == addressPortOnly:
			return strconv.AppendUint(dst, uint64(a.Port()), 10), kindRawJSON
		}
		return a.AppendTo(dst), kindString
	}
}

// newIPOperatorCompiler returns the function that compiles an access log
// operator such as %DOWNSTREAM_REMOTE_ADDRESS_WITHOUT_PORT%. The operator
// prints the IP address from getAddress. A numeric operator argument is a
// prefix length, which makes it print a CIDR such as "10.1.0.0/16". Any other
// argument is ignored, as in Envoy.
//
// If getInternalAddress returns an Envoy internal address (envoy://...), the
// operator prints that address instead, or an empty string if there is a prefix
// length.
func newIPOperatorCompiler(
	getAddress func(*record) netip.AddrPort, getInternalAddress func(*record) string,
) func(formatToken, Options) (operator, error) {
	return func(p formatToken, _ Options) (operator, error) {
		bits := -1
		if n, err := strconv.ParseInt(strings.TrimSpace(p.arg), 10, 32); err == nil && n >= 0 {
			bits = int(n)
		}
		plain := addressOperator(addressWithoutPort, getAddress)
		return func(dst []byte, r *record) ([]byte, valueKind) {
			if s := getInternalAddress(r); s != "" {
				if bits < 0 {
					dst = append(dst, s...)
				}
				return dst, kindString
			}
			a := getAddress(r)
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

func noEnvoyInternalAddress(*record) string { return "" }

func upstreamRemoteInternalAddr(r *record) string {
	if r.Link != nil && r.UpstreamInternal() {
		return r.UpstreamHost
	}
	return ""
}

func upstreamRemoteAddr(r *record) netip.AddrPort {
	if r.Link == nil {
		return netip.AddrPort{}
	}
	return r.UpstreamAddress
}

func upstreamLocalAddr(r *record) netip.AddrPort {
	if r.Link == nil {
		return netip.AddrPort{}
	}
	return r.Link.Local
}

func upstreamLocalInternalAddr(r *record) string {
	if r.Link == nil {
		return ""
	}
	return r.Link.LocalText
}

// newPortOperatorCompiler returns the function that compiles an access log
// operator for the port of an upstream address. An Envoy internal address
// (envoy://...) has no port, so the value is then absent in JSON and empty in
// text.
func newPortOperatorCompiler(
	getAddress func(*record) netip.AddrPort, getInternalAddress func(*record) string,
) func(formatToken, Options) (compiledCommand, error) {
	port := addressOperator(addressPortOnly, getAddress)
	in := func(k valueKind) operator {
		return func(dst []byte, r *record) ([]byte, valueKind) {
			if getInternalAddress(r) != "" {
				return dst, k
			}
			return port(dst, r)
		}
	}
	b := compiledCommand{textOperator: in(kindString), appendJSONValue: in(kindAbsent)}
	return func(formatToken, Options) (compiledCommand, error) { return b, nil }
}

func downstreamLocalAddr(r *record) netip.AddrPort { return r.DownstreamLocal }

func downstreamRemoteAddr(r *record) netip.AddrPort { return r.DownstreamRemote }

func downstreamDirectRemoteAddr(r *record) netip.AddrPort {
	if r.DownstreamDirectRemote.IsValid() {
		return r.DownstreamDirectRemote
	}
	return r.DownstreamRemote
}

// appendEndpointID appends the endpoint ID of the upstream's Envoy internal
// address, such as "10.1.2.3:8080" for envoy://connect_originate/10.1.2.3:8080.
// An IP address has no endpoint ID, so the value is then an empty string.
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

// appendHostWithoutPort appends the upstream host's name without its port.
func appendHostWithoutPort(dst []byte, r *record) ([]byte, valueKind) {
	if r.UpstreamHost == "" {
		return dst, kindAbsent
	}
	return append(dst, stripPort(r.UpstreamHost)...), kindString
}

// stripPort returns s without a trailing port such as ":8080".
func stripPort(s string) string {
	if i := strings.LastIndexByte(s, ':'); i >= 0 {
		if _, err := strconv.ParseUint(s[i+1:], 10, 16); err == nil {
			return s[:i]
		}
	}
	return s
}

// attemptedHostsOperator returns an operator that prints the endpoints of all
// upstream attempts, separated by commas. For HTTP it includes only attempts
// that obtained a connection. formatHost is applied to each endpoint, for
// example to remove its port.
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

func formatAddressAsIs(s string) string { return s }

// stripIPPort removes the port from an "IP:port" string. It returns other
// strings, such as Envoy internal addresses, unchanged.
func stripIPPort(s string) string {
	if a, err := netip.ParseAddrPort(s); err == nil {
		return a.Addr().String()
	}
	return s
}
