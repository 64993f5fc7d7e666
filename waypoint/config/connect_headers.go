package config

import (
	"fmt"
	"net/netip"
	"strings"

	"google.golang.org/protobuf/types/known/structpb"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
)

// A substitutionFormatString is a parsed Envoy substitution format string, as
// used for the authority and headers of a CONNECT request that an internal
// listener sends. It supports only the few operators whose values can be
// derived from the upstream endpoint.
type substitutionFormatString []formatStringSegment

type formatStringSegment struct {
	literal  string
	operator string // empty for a literal
	args     []string
}

// parseFormatString parses s. It returns an error for operators whose values
// are known only at run time.
func parseFormatString(s string) (substitutionFormatString, error) {
	var out substitutionFormatString
	for s != "" {
		i := strings.IndexByte(s, '%')
		if i < 0 {
			return append(out, formatStringSegment{literal: s}), nil
		}
		if i > 0 {
			out = append(out, formatStringSegment{literal: s[:i]})
		}
		end := strings.IndexByte(s[i+1:], '%')
		if end < 0 {
			return nil, fmt.Errorf("unterminated format operator in %q", s)
		}
		op := s[i+1 : i+1+end]
		s = s[i+end+2:]
		if op == "" { // %% is a percent sign
			out = append(out, formatStringSegment{literal: "%"})
			continue
		}
		name, args, _ := strings.Cut(strings.TrimSuffix(op, ")"), "(")
		p := formatStringSegment{operator: name, args: strings.Split(args, ":")}
		switch {
		case op == "DOWNSTREAM_LOCAL_ADDRESS":
		case name == "DYNAMIC_METADATA" && strings.HasSuffix(op, ")"):
		case name == "FILTER_STATE" && strings.HasSuffix(op, ")") &&
			(len(p.args) == 1 || (len(p.args) == 2 && p.args[1] == "PLAIN")):
		default:
			return nil, fmt.Errorf("format operator %%%s%% is not supported for endpoints", op)
		}
		out = append(out, p)
	}
	return out, nil
}

// eval expands the Envoy format string f, using the local address, endpoint
// metadata and filter state in ci. If an operator such as %FILTER_STATE(key)%
// has no value, it expands to "-" as in Envoy, and ok is false.
func (f substitutionFormatString) eval(ci *internalListenerConnInfo) (value string, ok bool) {
	var b strings.Builder
	ok = true
	for _, p := range f {
		v, found := p.literal, true
		switch p.operator {
		case "DOWNSTREAM_LOCAL_ADDRESS":
			v = ci.localAddr.String()
			found = ci.localAddr.IsValid()
		case "DYNAMIC_METADATA":
			v, found = ci.lookupMetadata(p.args[0], p.args[1:]...)
		case "FILTER_STATE":
			v = ci.filterState[p.args[0]].value
			found = ci.filterState[p.args[0]].value != ""
		}
		if !found {
			ok = false
			v = "-"
		}
		b.WriteString(v)
	}
	return b.String(), ok
}

// readsUnknownFilterState reports whether Envoy could expand the format string
// f differently for each connection. That is the case if f reads a filter state
// key other than those in knownFilterStateKeys. gowaypoint cannot support such
// a format string, because it expands f only once per endpoint.
func (f substitutionFormatString) readsUnknownFilterState() bool {
	for _, p := range f {
		if p.operator == "FILTER_STATE" && !knownFilterStateKeys[p.args[0]] {
			return true
		}
	}
	return false
}

// knownFilterStateKeys is the set of filter state keys that Istio's internal
// listeners for CONNECT tunnels, such as connect_originate, set themselves. A
// format string that reads any other key may have a different value for each
// connection.
var knownFilterStateKeys = map[string]bool{
	filter.OriginalDstLocalKey: true, "istio.double_hbone.hbone_target_address": true, "io.istio.baggage": true,
}

// An internalListenerConnInfo holds the original destination, endpoint metadata
// and filter state of a connection to an internal listener. In Envoy, the
// listener's filters read these values at run time. gowaypoint uses them at
// compile time to expand format strings.
type internalListenerConnInfo struct {
	localAddr        netip.AddrPort // restored original destination, if valid
	endpointMetadata *corev3.Metadata
	// upstreamTransportSocket determines which namespaces of endpointMetadata
	// are passed to the listener.
	upstreamTransportSocket *transportSocket
	filterState             map[string]filterStateValue
}

type filterStateValue struct {
	value                string
	isSharedTransitively bool
}

// lookupMetadata returns the string at the given namespace and path in the
// endpoint's metadata. It returns false if there is no such string, or if
// namespace is not listed in the transport socket's passthrough_metadata.
func (ci *internalListenerConnInfo) lookupMetadata(namespace string, path ...string) (string, bool) {
	if ci.upstreamTransportSocket == nil || !ci.upstreamTransportSocket.isInPassthroughMetadata(namespace) {
		return "", false
	}
	return metadataString(ci.endpointMetadata, namespace, path...)
}

// metadataString returns the string at path in the given namespace of m. It
// returns false if there is no string at that path.
func metadataString(m *corev3.Metadata, namespace string, path ...string) (string, bool) {
	s, ok := filter.ValueAtPath(m.GetFilterMetadata()[namespace], path).GetKind().(*structpb.Value_StringValue)
	if !ok {
		return "", false
	}
	return s.StringValue, true
}
