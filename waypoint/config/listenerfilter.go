package config

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"

	listenerv3 "github.com/envoyproxy/go-control-plane/envoy/config/listener/v3"
	// Registers the type.
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/listener/http_inspector/v3"
	// Registers the type.
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/listener/original_dst/v3"
	// Registers the type.
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/listener/tls_inspector/v3"
)

// The configuration types of the supported listener filters and of the raw
// buffer transport socket.
const (
	typeOriginalDst   = "envoy.extensions.filters.listener.original_dst.v3.OriginalDst"
	typeHTTPInspector = "envoy.extensions.filters.listener.http_inspector.v3.HttpInspector"
	typeTLSInspector  = "envoy.extensions.filters.listener.tls_inspector.v3.TlsInspector"
	typeRawBuffer     = "envoy.extensions.transport_sockets.raw_buffer.v3.RawBuffer"
)

func (d *anyDecoder) compileListenerFilter(out *compiled.InternalListener, f *listenerv3.ListenerFilter) error {
	if f.GetConfigDiscovery() != nil {
		return fmt.Errorf("config_discovery is not supported for listener filters")
	}
	e, err := d.unpack(f.GetTypedConfig())
	if err != nil {
		return err
	}
	off, err := findPortsMatchingPredicate(f.GetFilterDisabled())
	if err != nil {
		return fmt.Errorf("filter_disabled: %w", err)
	}
	switch e.TypeName {
	case typeOriginalDst:
		if len(off) > 0 {
			return fmt.Errorf(
				"filter_disabled: the original destination filter cannot be disabled for individual ports")
		}
		out.RestoresOriginalDst = true
	case typeHTTPInspector:
		out.HTTPInspector = true
		out.HTTPInspectorDisabled = off
	case typeTLSInspector:
		out.TLSInspector = true
		out.TLSInspectorDisabled = off
	default:
		return fmt.Errorf("%s is not supported", e.TypeName)
	}
	return nil
}

const numPorts = 1 << 16

// findPortsMatchingPredicate returns the set of destination ports that match p,
// the filter_disabled predicate of a listener filter. Instead of testing every
// port, it evaluates p only at the start and end of each port range in p,
// because the result cannot change in between.
func findPortsMatchingPredicate(
	p *listenerv3.ListenerFilterChainMatchPredicate,
) (out compiled.PortSet, err error) {
	if p == nil {
		return nil, nil
	}
	edges := []int32{0, numPorts}
	if _, err = evalPortPredicate(p, 0, &edges); err != nil {
		return nil, err
	}
	slices.Sort(edges)
	for i, from := range edges[:len(edges)-1] {
		to := edges[i+1]
		matched, _ := evalPortPredicate(p, from, nil)
		n := len(out)
		switch {
		case !matched || from == to:
		case n > 0 && out[n-1].To == uint32(from):
			out[n-1].To = uint32(to)
		default:
			out = append(out, compiled.PortRange{From: uint32(from), To: uint32(to)})
		}
	}
	return out, nil
}

// evalPortPredicate reports whether the predicate p is true for the given port.
// If edges is non-nil, it also appends the boundaries of all port ranges in p
// to that slice.
func evalPortPredicate(p *listenerv3.ListenerFilterChainMatchPredicate, port int32, edges *[]int32) (bool, error) {
	count := func(rules []*listenerv3.ListenerFilterChainMatchPredicate) (n int, err error) {
		for _, r := range rules {
			matched, failed := evalPortPredicate(r, port, edges)
			err = cmp.Or(err, failed)
			if matched {
				n++
			}
		}
		return n, err
	}
	switch r := p.GetRule().(type) {
	case *listenerv3.ListenerFilterChainMatchPredicate_AnyMatch:
		return r.AnyMatch, nil
	case *listenerv3.ListenerFilterChainMatchPredicate_DestinationPortRange:
		from, to := r.DestinationPortRange.GetStart(), r.DestinationPortRange.GetEnd()
		if edges != nil {
			*edges = append(*edges, min(max(from, 0), numPorts), min(max(to, 0), numPorts))
		}
		return from <= port && port < to, nil
	case *listenerv3.ListenerFilterChainMatchPredicate_NotMatch:
		matched, err := evalPortPredicate(r.NotMatch, port, edges)
		return !matched, err
	case *listenerv3.ListenerFilterChainMatchPredicate_OrMatch:
		n, err := count(r.OrMatch.GetRules())
		return n > 0, err
	case *listenerv3.ListenerFilterChainMatchPredicate_AndMatch:
		n, err := count(r.AndMatch.GetRules())
		return n == len(r.AndMatch.GetRules()), err
	}
	return false, errors.New("unknown rule type")
}
