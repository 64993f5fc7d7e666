// Package setfilterstate leaves named strings for later filters, and for the tunnel's inside.
//
// What it does: computes each value from a format string when the request or the connection comes, and keeps it as filter
// state: the request's own (HTTP), or the connection's (network).
//
// Configured by: envoy.extensions.filters.http.set_filter_state.v3.Config (on_request_headers, clear_route_cache) and
// envoy.extensions.filters.network.set_filter_state.v3.Config (on_new_connection; on_downstream_tls_handshake, which without
// downstream TLS is the same moment). Of a value: object_key, factory_key, format_string, shared_with_upstream, skip_if_empty.
// read_only has no effect in Envoy 1.40 either.
//
// Refuses: on_downstream_data; factories other than those below; formats other than text; format operators that are not known.
// An expression of %CEL(…)% with an attribute that no request has is refused, too.
//
// Writes: filter state; Record.PeerPrincipal and LocalPrincipal with the keys of the principals.
//
// # Values that are not there
//
// Envoy writes "-" for an operator without a value, so a client without a URI in its certificate has the principal "-", which a
// rule for principals ["*"] matches. Here a value of which no operator had anything to say is not set, and what an earlier
// filter or the tunnel's outside left under that key is taken away.
//
// It is part of the proxy's inside, which may change with any release: see docs/reference/compatibility.md.
package setfilterstate

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/format"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/xdsvalue"

	commonv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/common/set_filter_state/v3"
	httpv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/set_filter_state/v3"
	networkv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/set_filter_state/v3"
)

// HTTP returns the compiler of the HTTP filter.
func HTTP(o format.Options) filter.Compiler[filter.HTTP] {
	return filter.NewCompiler(func(name filter.Named, c *httpv3.Config) (filter.HTTP, error) {
		entries, err := compileValues("on_request_headers[%d].%w", c.GetOnRequestHeaders(), o)
		if err != nil {
			return nil, err
		}
		return &httpFilter{Named: name, entries: entries, clearRoute: c.GetClearRouteCache()}, nil
	})
}

// Network returns the compiler of the network filter.
func Network(o format.Options) filter.Compiler[filter.Network] {
	return filter.NewCompiler(func(name filter.Named, c *networkv3.Config) (filter.Network, error) {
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
		// %REQUESTED_SERVER_NAME%, or the attribute of expressions
		serverName := slices.ContainsFunc(slices.Concat(c.GetOnNewConnection(), c.GetOnDownstreamTlsHandshake()),
			func(v *commonv3.FilterStateValue) bool {
				return strings.Contains(strings.ToUpper(v.GetFormatString().GetTextFormatSource().GetInlineString()),
					"REQUESTED_SERVER_NAME")
			})
		return &networkFilter{Named: name, entries: append(entries, handshake...), readsServerName: serverName}, nil
	})
}

// addressKeys have a factory of their own in Envoy, which makes an address of the value; what is none is not set.
var addressKeys = map[string]bool{
	filter.OriginalDstLocalKey:                            true,
	filter.OriginalDstRemoteKey:                           true,
	"envoy.network.transport_socket.original_dst_address": true,
}

// stringFactories make a string of the value. The hashable ones take part in Envoy's choice of an upstream connection; here a
// tunnel never shares its inside with another.
var stringFactories = map[string]bool{
	"envoy.string": true, "envoy.hashable_string": true, "istio.hashable_string": true,
}

// boolFactory makes true or false of the value; what is neither is not set.
const boolFactory = "envoy.bool"

// entry is a compiled FilterStateValue.
type stateValue struct {
	key       string
	format    *format.Format
	isAddress bool // the value must be "ip:port"
	isBool    bool // the value must be "true" or "false"
	sharing   filter.SharingMode
	skipEmpty bool
}

// compile compiles a list of values; where is that of [setting.Each].
func compileValues(errFormat string, list []*commonv3.FilterStateValue, o format.Options) ([]stateValue, error) {
	return xdsvalue.CompileEach(errFormat, list,
		func(v *commonv3.FilterStateValue) (stateValue, error) { return compileValue(v, o) })
}

func compileValue(v *commonv3.FilterStateValue, o format.Options) (stateValue, error) {
	e := stateValue{key: v.GetObjectKey(), skipEmpty: v.GetSkipIfEmpty()}
	factory := cmp.Or(v.GetFactoryKey(), e.key)
	switch {
	case addressKeys[factory]:
		e.isAddress = true
	case factory == boolFactory:
		e.isBool = true
	case !stringFactories[factory]:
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
		e.sharing = filter.SharedTransitive
	default:
		return e, fmt.Errorf("shared_with_upstream: unknown value %d", s)
	}
	var err error
	if e.format, err = compileFormat(v.GetFormatString(), o); err != nil {
		return e, fmt.Errorf("format_string: %w", err)
	}
	return e, nil
}

// outcome is what becomes of a key.
type stateAction uint8

const (
	actionSet    stateAction = iota
	actionRemove             // there is no value
	actionKeep               // what is there stays, as in Envoy: the value is to be skipped, or makes no object
)

// eval computes a value. Most are a text that the request or its connection has already, which known finds.
func (e *stateValue) eval(r *telemetry.Record, intern func([]byte) string) (text string, o stateAction) {
	buf := scratchPool.Get().(*[]byte)
	defer scratchPool.Put(buf)
	var ok bool
	*buf, ok = e.format.AppendValue((*buf)[:0], r)
	switch {
	case e.skipEmpty && len(*buf) == 0:
		return "", actionKeep
	case !ok:
		return "", actionRemove
	}
	text = intern(*buf)
	if e.isBool && text != "true" && text != "false" {
		return "", actionKeep
	}
	if !e.isAddress {
		return text, actionSet
	}
	a, err := netip.ParseAddrPort(text)
	if err != nil || a.Addr().Zone() != "" || !hasCanonicalPort(text) {
		return "", actionKeep // a host name, as the authority of a CONNECT may be
	}
	if *buf = a.AppendTo((*buf)[:0]); string(*buf) == text {
		return text, actionSet
	}
	return string(*buf), actionSet
}

// scratch is where values are put together.
var scratchPool = sync.Pool{New: func() any { return new([]byte) }}

// known returns b as a text, one of these if it is equal.
func internString(b []byte, candidates ...string) string {
	for _, t := range candidates {
		if string(b) == t {
			return t
		}
	}
	return string(b)
}

// plainPort refuses a port that is read here, but that another parser may read otherwise, as "080".
func hasCanonicalPort(text string) bool {
	port := text[strings.LastIndexByte(text, ':')+1:]
	return port == "0" || port[0] != '0'
}

type httpFilter struct {
	filter.Named
	entries    []stateValue
	clearRoute bool
}

// Request computes the values of one request.
func (f *httpFilter) Request(x *filter.Exchange) filter.Action {
	if x.Conn.TLS { // the principals are those of this very connection; nothing has put them into the record yet
		x.Record.PeerPrincipal, x.Record.LocalPrincipal = x.Conn.PeerURISAN, x.Conn.LocalURISAN
	}
	existing := func(b []byte) string {
		return internString(b, x.Request.Authority, x.Conn.RemoteString, x.Conn.PeerURISAN, x.Conn.LocalURISAN)
	}
	for i := range f.entries {
		e := &f.entries[i]
		text, o := e.eval(x.Record, existing)
		switch o {
		case actionKeep:
			continue
		case actionSet:
			x.State.Set(e.key, text, e.sharing)
		case actionRemove:
			x.State.Delete(e.key)
			if _, existing := x.Conn.State.Get(e.key); existing {
				x.State.Set(e.key, "", filter.NotShared) // hides the connection's
			}
		}
		switch e.key {
		case filter.PeerPrincipalKey:
			x.Record.PeerPrincipal = text
		case filter.LocalPrincipalKey:
			x.Record.LocalPrincipal = text
		}
	}
	if f.clearRoute {
		x.ClearRoute()
	}
	return filter.Continue
}

type networkFilter struct {
	filter.Named
	entries         []stateValue
	readsServerName bool
}

// ReadsServerName implements [filter.ServerNameReader].
func (f *networkFilter) ReadsServerName() bool { return f.readsServerName }

// Connect computes the values of one connection. It denies none.
func (f *networkFilter) Connect(c *filter.Conn) *filter.Denial {
	r := telemetry.Record{}
	for i := range f.entries {
		c.FillRecord(&r) // an entry may change what the next one reads
		e := &f.entries[i]
		switch text, o := e.eval(&r, func(b []byte) string {
			return internString(b, r.PeerPrincipal, r.LocalPrincipal)
		}); o {
		case actionSet:
			c.State.Set(e.key, text, e.sharing)
		case actionRemove:
			c.State.Delete(e.key)
		case actionKeep:
		}
	}
	return nil
}
