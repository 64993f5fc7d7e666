package cel

import (
	"crypto/x509"
	"net/netip"
	"strconv"
	"strings"

	"cel.dev/cel-go/common/types"
	"cel.dev/cel-go/common/types/ref"

	"github.com/gowaypoint/gowaypoint/telemetry"
)

// An attributeFunc looks up one attribute of a CEL variable. For example, the
// function for the variable request returns request.path when name is "path".
//
// The result known is false if the variable has no such attribute. If the
// attribute exists but has no value for the current request, known is true and
// v is nil.
type attributeFunc func(a *activation, name string) (v ref.Val, known bool)

func optionalString(s string, ok bool) (ref.Val, bool) {
	if !ok {
		return nil, true
	}
	return types.String(s), true
}

func nonEmptyString(s string) (ref.Val, bool) { return optionalString(s, s != "") }

func optionalDuration(d telemetry.Millis) (ref.Val, bool) {
	v, ok := d.Get()
	if !ok {
		return nil, true
	}
	return types.Duration{Duration: v}, true
}

func requestAttribute(a *activation, name string) (ref.Val, bool) {
	r := a.record
	header := func(name string) (ref.Val, bool) {
		v, ok := r.RequestHeader(name)
		return optionalString(v, ok)
	}
	switch name {
	case "headers":
		return lazyMap{&headerMap{r.RequestHeaders, r.RequestHeader}}, true
	case "headers_bytes":
		return types.Int(telemetry.HeaderSize(r.RequestHeaders)), true
	case "time":
		return types.Timestamp{Time: r.Start}, true
	case "size":
		if v, ok := r.RequestHeader("content-length"); ok {
			n, err := strconv.ParseInt(v, 10, 64)
			if err != nil {
				return nil, true
			}
			return types.Int(n), true
		}
		return types.Int(r.BytesReceived), true
	case "total_size":
		return types.Int(r.BytesReceived) + types.Int(telemetry.HeaderSize(r.RequestHeaders)), true
	case "duration":
		return optionalDuration(r.Duration)
	case "protocol":
		return nonEmptyString(string(r.Protocol))
	case "path":
		return header(":path")
	case "url_path":
		v, ok := r.RequestHeader(":path")
		v, _, _ = strings.Cut(v, "?")
		return optionalString(v, ok || r.Protocol != "")
	case "query":
		v, ok := r.RequestHeader(":path")
		_, v, _ = strings.Cut(v, "?")
		v, _, _ = strings.Cut(v, "#")
		return optionalString(v, ok || r.Protocol != "")
	case "host":
		return header(":authority")
	case "scheme":
		return header(":scheme")
	case "method":
		return header(":method")
	case "referer":
		return header("referer")
	case "id":
		return header("x-request-id")
	case "useragent":
		return header("user-agent")
	}
	return nil, false
}

func responseAttribute(a *activation, name string) (ref.Val, bool) {
	r := a.record
	size := telemetry.HeaderSize
	switch name {
	case "code":
		if r.ResponseCode == 0 {
			return nil, true
		}
		return types.Int(r.ResponseCode), true
	case "code_details":
		return nonEmptyString(r.ResponseCodeDetails)
	case "size":
		return types.Int(r.BytesSent), true
	case "total_size":
		return types.Int(r.BytesSent) + types.Int(size(r.ResponseHeaders)+size(r.ResponseTrailers)), true
	case "headers":
		return lazyMap{&headerMap{r.ResponseHeaders, r.ResponseHeader}}, true
	case "headers_bytes":
		return types.Int(size(r.ResponseHeaders)), true
	case "trailers":
		return lazyMap{&headerMap{r.ResponseTrailers, r.ResponseTrailer}}, true
	case "flags":
		return types.Int(r.Flags.Bits()), true
	case "grpc_status":
		code, ok := r.GRPCCode()
		if !ok {
			return nil, true
		}
		return types.Int(code), true
	case "backend_latency":
		return optionalDuration(r.BackendLatency())
	}
	return nil, false
}

func connectionAttribute(a *activation, name string) (ref.Val, bool) {
	r := a.record
	switch name {
	case "mtls":
		return types.Bool(r.PeerPrincipal != "" && r.LocalPrincipal != ""), true
	case "requested_server_name":
		return optionalString(r.RequestedServerName, true)
	case "id":
		if r.ConnectionID == 0 {
			return nil, true
		}
		return types.Uint(r.ConnectionID), true
	case "termination_details":
		return nonEmptyString(r.ConnectionTerminationDetails)
	case "uri_san_peer_certificate":
		return nonEmptyString(r.PeerPrincipal)
	case "uri_san_local_certificate":
		return nonEmptyString(r.LocalPrincipal)
	}
	return tlsAttribute(r.TLS, name)
}

// tlsAttribute returns the CEL value of the named TLS attribute, such as
// tls_version or a property of the peer certificate. t is nil if there was no
// TLS handshake. The value is nil if the attribute is not set. The second
// result is false if no attribute has that name.
func tlsAttribute(t *telemetry.TLS, name string) (ref.Val, bool) {
	var get func(*x509.Certificate) string
	switch name {
	case "tls_version":
		if t == nil || t.State == nil {
			return nil, true
		}
		return nonEmptyString(t.Version())
	case "subject_peer_certificate":
		c := t.Peer()
		if c == nil {
			return nil, true
		}
		return types.String(c.Subject.String()), true // empty in Istio's certificates
	case "uri_san_peer_certificate":
		get = func(c *x509.Certificate) string {
			if len(c.URIs) == 0 {
				return ""
			}
			return c.URIs[0].String()
		}
	case "dns_san_peer_certificate":
		get = func(c *x509.Certificate) string {
			if len(c.DNSNames) == 0 {
				return ""
			}
			return c.DNSNames[0]
		}
	case "sha256_peer_certificate_digest":
		get = telemetry.SHA256Text
	default:
		return nil, false
	}
	c := t.Peer()
	if c == nil {
		return nil, true
	}
	return nonEmptyString(get(c))
}

func upstreamAttribute(a *activation, name string) (ref.Val, bool) {
	r := a.record
	switch name {
	case "address":
		return nonEmptyString(r.UpstreamHost)
	case "port":
		if r.UpstreamInternal() {
			return nil, true // an Envoy internal address has no port
		}
		return portValue(r.UpstreamAddress)
	case "local_address":
		return nonEmptyString(r.UpstreamLocal())
	case "transport_failure_reason":
		return optionalString(r.UpstreamTransportFailureReason, r.UpstreamHost != "")
	case "request_attempt_count":
		return types.Uint(r.Attempts), true
	case "locality":
		p := r.Destination
		switch {
		case r.UpstreamHost == "":
			return nil, true
		case p == nil:
			return localityMap("", "", ""), true
		default:
			return localityMap(p.Region, p.Zone, ""), true
		}
	case "cx_pool_ready_duration":
		return optionalDuration(r.PoolReady())
	}
	if r.Link == nil {
		return tlsAttribute(nil, name)
	}
	return tlsAttribute(r.Link.TLS, name)
}

func addressValue(a netip.AddrPort) (ref.Val, bool) {
	if !a.IsValid() {
		return nil, true
	}
	return types.String(a.String()), true
}

func portValue(a netip.AddrPort) (ref.Val, bool) {
	if !a.IsValid() && a.Port() == 0 {
		return nil, true
	}
	return types.Int(a.Port()), true
}

func sourceAttribute(a *activation, name string) (ref.Val, bool) {
	return addressAttribute(a.record.DownstreamRemote, name)
}

func destinationAttribute(a *activation, name string) (ref.Val, bool) {
	return addressAttribute(a.record.DownstreamLocal, name)
}

func addressAttribute(addr netip.AddrPort, name string) (ref.Val, bool) {
	switch name {
	case "address":
		return addressValue(addr)
	case "port":
		return portValue(addr)
	}
	return nil, false
}

func xdsAttribute(a *activation, name string) (ref.Val, bool) {
	r := a.record
	switch name {
	case "node":
		return a.env.xdsNodeAttributes, true
	case "cluster_name":
		return nonEmptyString(r.UpstreamCluster)
	case "cluster_metadata":
		return lazyMap{metadataMap{r, telemetry.MetadataCluster}}, true
	case "route_name":
		return optionalString(r.RouteName, r.RouteName != "" || r.VirtualHost != "")
	case "route_metadata":
		return lazyMap{metadataMap{r, telemetry.MetadataRoute}}, true
	case "virtual_host_name":
		return nonEmptyString(r.VirtualHost)
	case "virtual_host_metadata":
		return lazyMap{metadataMap{r, telemetry.MetadataVirtualHost}}, true
	case "upstream_host_metadata":
		return lazyMap{metadataMap{r, telemetry.MetadataUpstreamHost}}, true
	case "filter_chain_name":
		return optionalString(r.FilterChain, true)
	}
	return nil, false
}
