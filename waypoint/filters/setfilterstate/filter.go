// Package setfilterstate implements Envoy's set_filter_state filters, which
// store named strings for later filters and for the connection inside a tunnel.
//
// Each value is computed from a format string when a request or connection
// arrives. The HTTP filter stores it in the request's filter state, and the
// network filter stores it in the connection's. For the principal keys, the
// HTTP filter also sets Record.PeerPrincipal and Record.LocalPrincipal.
//
// The HTTP filter is configured by
// envoy.extensions.filters.http.set_filter_state.v3.Config and supports
// on_request_headers and clear_route_cache. The same message configures it for a
// route. As in Envoy, those values are set after the filter's own, the most
// specific ones last, and a route's clear_route_cache has no effect.
//
// The network filter is configured by
// envoy.extensions.filters.network.set_filter_state.v3.Config and supports
// on_new_connection and on_downstream_tls_handshake, which coincide because
// there is no downstream TLS. A value supports object_key, factory_key,
// format_string, shared_with_upstream and skip_if_empty. The read_only field
// has no effect, as in Envoy 1.40.
//
// The proxy fails closed on:
//   - on_downstream_data
//   - factories other than those for addresses, strings, booleans and the host and
//     port of a dynamic DNS cluster
//   - formats other than text
//   - unknown format operators
//   - a %CEL(...)% expression with an attribute that no request has
//
// # Missing values
//
// Envoy writes "-" for an operator without a value. A client whose certificate
// has no URI then has the principal "-", which matches a rule with principals
// ["*"]. This filter instead leaves the key unset if none of the operators has
// a value. It also removes any value that an earlier filter or the outer
// connection of the tunnel stored under that key. A missing host for dynamic DNS
// is stored as an empty one instead, so that the request fails, as it does in
// Envoy, and does not go to the host that the client has named.
package setfilterstate

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/format"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/route"
	"github.com/gowaypoint/gowaypoint/waypoint/xds/xdsvalue"

	commonv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/common/set_filter_state/v3"
	httpv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/set_filter_state/v3"
	networkv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/set_filter_state/v3"
)

// NewHTTPCompiler returns the compiler of the HTTP filter.
func NewHTTPCompiler(o format.Options) filter.ConfigCompiler[filter.HTTPFilter] {
	const errFormat = "on_request_headers[%d].%w"
	compiler := filter.NewCompiler(func(name filter.Named, c *httpv3.Config) (filter.HTTPFilter, error) {
		entries, err := compileValues(errFormat, c.GetOnRequestHeaders(), o)
		if err != nil {
			return nil, err
		}
		return &httpFilter{Named: name, entries: entries, clearRouteCache: c.GetClearRouteCache()}, nil
	})
	return filter.WithPerRouteConfig(compiler, func(c *httpv3.Config) (*routeConfig, error) {
		entries, err := compileValues(errFormat, c.GetOnRequestHeaders(), o)
		if err != nil {
			return nil, err
		}
		return &routeConfig{entries: entries}, nil
	})
}

// NewNetworkFilterCompiler returns the compiler of the network filter.
func NewNetworkFilterCompiler(o format.Options) filter.ConfigCompiler[filter.NetworkFilter] {
	return filter.NewCompiler(
		func(name filter.Named, c *networkv3.Config) (filter.NetworkFilter, error) {
			if len(c.GetOnDownstreamData()) > 0 {
				return nil, errors.New("on_downstream_data: not supported; use on_new_connection")
			}
			entries, err := compileValues("on_new_connection[%d].%w", c.GetOnNewConnection(), o)
			if err != nil {
				return nil, err
			}
			handshake, err := compileValues("on_downstream_tls_handshake[%d].%w", c.GetOnDownstreamTlsHandshake(), o)
			if err != nil {
				return nil, err
			}
			// The substring matches both %REQUESTED_SERVER_NAME% and the CEL
			// attribute.
			serverName := slices.ContainsFunc(slices.Concat(c.GetOnNewConnection(), c.GetOnDownstreamTlsHandshake()),
				func(v *commonv3.FilterStateValue) bool {
					return strings.Contains(
						strings.ToUpper(v.GetFormatString().GetTextFormatSource().GetInlineString()),
						"REQUESTED_SERVER_NAME")
				})
			return &networkFilter{
					Named:           name,
					entries:         append(entries, handshake...),
					readsServerName: serverName,
				},
				nil
		})
}

// keysParsedAsAddress lists the filter state keys whose value Envoy parses as
// an address. If the value is not a valid address, the key is not set.
var keysParsedAsAddress = map[string]bool{
	filter.OriginalDstLocalKey:                            true,
	filter.OriginalDstRemoteKey:                           true,
	"envoy.network.transport_socket.original_dst_address": true,
}

// supportedStringObjectTypes is the set of factory_key values for which
// set_filter_state stores a plain string.
//
// In Envoy, a "hashable" string also becomes part of the upstream connection
// pool key. This proxy does not need that distinction, because it never shares
// one connection to an internal listener between tunnels.
var supportedStringObjectTypes = map[string]bool{
	"envoy.string": true, "envoy.hashable_string": true, "istio.hashable_string": true,
	filter.DynamicHostKey: true,
}

// boolFactoryName is the set_filter_state factory_key for boolean values. If
// the formatted value is neither true nor false, the filter state key is not
// set.
const boolFactoryName = "envoy.bool"

// A filterStateEntry is a compiled FilterStateValue.
type filterStateEntry struct {
	key         string
	valueFormat *format.Format
	isAddress   bool // the value must be "ip:port"
	isBool      bool // the value must be "true" or "false"
	isPort      bool // the value must be a number
	sharing     filter.UpstreamSharingMode
	skipIfEmpty bool
}

// compileValues compiles a list of FilterStateValue messages. errFormat is the
// format of error messages, as in [xdsvalue.Map].
func compileValues(errFormat string, list []*commonv3.FilterStateValue, o format.Options) ([]filterStateEntry, error) {
	return xdsvalue.Map(errFormat, list,
		func(v *commonv3.FilterStateValue) (filterStateEntry, error) { return compileValue(v, o) })
}

func compileValue(v *commonv3.FilterStateValue, o format.Options) (filterStateEntry, error) {
	e := filterStateEntry{key: v.GetObjectKey(), skipIfEmpty: v.GetSkipIfEmpty()}
	factory := cmp.Or(v.GetFactoryKey(), e.key)
	switch {
	case keysParsedAsAddress[factory]:
		e.isAddress = true
	case factory == boolFactoryName:
		e.isBool = true
	case factory == filter.DynamicPortKey:
		e.isPort = true
	case !supportedStringObjectTypes[factory]:
		if v.GetFactoryKey() == "" {
			return e, fmt.Errorf("object_key: %q has no supported factory; set factory_key", e.key)
		}
		return e, fmt.Errorf("factory_key: %q is not supported", factory)
	}
	switch s := v.GetSharedWithUpstream(); s {
	case commonv3.FilterStateValue_NONE:
	case commonv3.FilterStateValue_ONCE:
		e.sharing = filter.SharedOnce
	case commonv3.FilterStateValue_TRANSITIVE:
		e.sharing = filter.SharedTransitively
	default:
		return e, fmt.Errorf("shared_with_upstream: unknown value %d", s)
	}
	var err error
	if e.valueFormat, err = compileFormat(v.GetFormatString(), o); err != nil {
		return e, fmt.Errorf("format_string: %w", err)
	}
	return e, nil
}

// A filterStateChangeKind specifies whether the set_filter_state filter sets a
// key, removes it, or leaves it unchanged.
type filterStateChangeKind uint8

const (
	actionSet    filterStateChangeKind = iota
	actionRemove                       // the format produced no value
	// actionKeepExistingValue leaves the existing value in place, as Envoy does
	// if the new value is skipped or is invalid for its factory.
	actionKeepExistingValue
)

// computeValue expands the entry's format string with the request attributes in
// r. It returns the resulting filter state value, and whether the key must be
// set, removed or left unchanged.
//
// intern is a function that converts the expanded bytes to a string. It can
// usually avoid an allocation by returning an equal string that already exists.
func (e *filterStateEntry) computeValue(
	r *telemetry.Record, intern func([]byte) string,
) (text string, o filterStateChangeKind) {
	buf := formatBufferPool.Get().(*[]byte)
	defer formatBufferPool.Put(buf)
	var ok bool
	*buf, ok = e.valueFormat.AppendValue((*buf)[:0], r)
	switch {
	case e.skipIfEmpty && len(*buf) == 0:
		return "", actionKeepExistingValue
	case !ok && e.key == filter.DynamicHostKey:
		return "", actionSet
	case !ok:
		return "", actionRemove
	}
	text = intern(*buf)
	if e.isBool && text != "true" && text != "false" {
		return "", actionKeepExistingValue
	}
	if e.isPort {
		if _, err := strconv.ParseUint(text, 10, 32); err != nil {
			return "", actionKeepExistingValue
		}
	}
	if !e.isAddress {
		return text, actionSet
	}
	a, err := netip.ParseAddrPort(text)
	if err != nil || a.Addr().Zone() != "" || !hasCanonicalPort(text) {
		return "", actionKeepExistingValue // a CONNECT authority may be a host name
	}
	*buf = a.AppendTo((*buf)[:0])
	if string(*buf) == text {
		return text, actionSet
	}
	return string(*buf), actionSet
}

// formatBufferPool holds the buffers in which values are formatted.
var formatBufferPool = sync.Pool{New: func() any { return new([]byte) }}

// internString returns b as a string. If b equals one of candidates, it returns
// that string and does not allocate.
func internString(b []byte, candidates ...string) string {
	for _, t := range candidates {
		if string(b) == t {
			return t
		}
	}
	return string(b)
}

// hasCanonicalPort reports whether the port of an "ip:port" string has no
// leading zero. Other parsers may interpret a port such as "080" differently.
func hasCanonicalPort(text string) bool {
	port := text[strings.LastIndexByte(text, ':')+1:]
	return port == "0" || port[0] != '0'
}

type httpFilter struct {
	filter.Named
	entries         []filterStateEntry
	clearRouteCache bool
}

// A routeConfig holds the values that one level of the route configuration sets.
type routeConfig struct{ entries []filterStateEntry }

// Request computes the values of the filter and of the route, and stores them in
// the request's filter state.
func (f *httpFilter) Request(x *filter.Exchange) filter.Action {
	// The principals belong to this TLS connection, and nothing has copied them
	// to the record yet.
	if x.Conn.TLS {
		x.Record.PeerPrincipal = x.Conn.PeerURISAN
		x.Record.LocalPrincipal = x.Conn.LocalURISAN
	}

	storeValues(x, f.entries)
	for _, config := range route.FilterConfigs(x, f.Name()) {
		if c, ok := config.(*routeConfig); ok {
			storeValues(x, c.entries)
		}
	}

	if f.clearRouteCache {
		x.ClearRoute()
	}
	return filter.Continue
}

// storeValues computes the values of entries, and stores them in the filter state of x.
func storeValues(x *filter.Exchange, entries []filterStateEntry) {
	existing := func(b []byte) string {
		return internString(b, x.Request.Authority, x.Conn.RemoteAddrString, x.Conn.PeerURISAN, x.Conn.LocalURISAN)
	}
	for i := range entries {
		e := &entries[i]
		text, o := e.computeValue(x.Record, existing)
		switch o {
		case actionKeepExistingValue:
			continue
		case actionSet:
			x.State.Set(e.key, text, e.sharing)
		case actionRemove:
			x.State.Delete(e.key)
			if _, existing := x.Conn.FilterState.Get(e.key); existing {
				x.State.Set(e.key, "", filter.NotShared) // hide the connection's value
			}
		}
		switch e.key {
		case filter.PeerPrincipalKey:
			x.Record.PeerPrincipal = text
		case filter.LocalPrincipalKey:
			x.Record.LocalPrincipal = text
		}
	}
}

type networkFilter struct {
	filter.Named
	entries         []filterStateEntry
	readsServerName bool
}

// ReadsServerName implements [filter.SNIReader].
func (f *networkFilter) ReadsServerName() bool { return f.readsServerName }

// Connect computes the configured values and stores them in the connection's
// filter state. It never denies the connection.
func (f *networkFilter) Connect(c *filter.Conn) *filter.Denial {
	r := telemetry.Record{}
	for i := range f.entries {
		c.FillRecord(&r) // an entry can affect the next entry's input
		e := &f.entries[i]
		switch text, o := e.computeValue(&r, func(b []byte) string {
			return internString(b, r.PeerPrincipal, r.LocalPrincipal)
		}); o {
		case actionSet:
			c.FilterState.Set(e.key, text, e.sharing)
		case actionRemove:
			c.FilterState.Delete(e.key)
		case actionKeepExistingValue:
		}
	}
	return nil
}
