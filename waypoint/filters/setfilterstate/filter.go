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
	return filter.Of(func(name filter.Named, c *httpv3.Config) (filter.HTTP, error) {
		entries, err := compile("on_request_headers[%d].%w", c.GetOnRequestHeaders(), o)
		if err != nil {
			return nil, err
		}
		return &httpFilter{Named: name, entries: entries, clearRoute: c.GetClearRouteCache()}, nil
	})
}

// Network returns the compiler of the network filter.
func Network(o format.Options) filter.Compiler[filter.Network] {
	return filter.Of(func(name filter.Named, c *networkv3.Config) (filter.Network, error) {
		if len(c.GetOnDownstreamData()) > 0 {
			return nil, errors.New("on_downstream_data: not supported; use on_new_connection")
		}
		entries, err := compile("on_new_connection[%d].%w", c.GetOnNewConnection(), o)
		if err != nil {
			return nil, err
		}
		handshake, err := compile("on_downstream_tls_handshake[%d].%w", c.GetOnDownstreamTlsHandshake(), o)
		if err != nil {
			return nil, err
		}
		// %REQUESTED_SERVER_NAME%, or the attribute of expressions
		serverName := slices.ContainsFunc(slices.Concat(c.GetOnNewConnection(), c.GetOnDownstreamTlsHandshake()), func(v *commonv3.FilterStateValue) bool {
			return strings.Contains(strings.ToUpper(v.GetFormatString().GetTextFormatSource().GetInlineString()), "REQUESTED_SERVER_NAME")
		})
		return &networkFilter{Named: name, entries: append(entries, handshake...), serverName: serverName}, nil
	})
}

// addressKeys have a factory of their own in Envoy, which makes an address of the value; what is none is not set.
var addressKeys = map[string]bool{
	filter.OriginalDstLocal:                               true,
	filter.OriginalDstRemote:                              true,
	"envoy.network.transport_socket.original_dst_address": true,
}

// stringFactories make a string of the value. The hashable ones take part in Envoy's choice of an upstream connection; here a
// tunnel never shares its inside with another.
var stringFactories = map[string]bool{"envoy.string": true, "envoy.hashable_string": true, "istio.hashable_string": true}

// boolFactory makes true or false of the value; what is neither is not set.
const boolFactory = "envoy.bool"

// entry is a compiled FilterStateValue.
type entry struct {
	key       string
	value     *format.Format
	address   bool // the value must be "ip:port"
	truth     bool // the value must be "true" or "false"
	share     filter.Share
	skipEmpty bool
}

// compile compiles a list of values; where is that of [setting.Each].
func compile(where string, list []*commonv3.FilterStateValue, o format.Options) ([]entry, error) {
	return xdsvalue.Each(where, list, func(v *commonv3.FilterStateValue) (entry, error) { return compileOne(v, o) })
}

func compileOne(v *commonv3.FilterStateValue, o format.Options) (entry, error) {
	e := entry{key: v.GetObjectKey(), skipEmpty: v.GetSkipIfEmpty()}
	factory := cmp.Or(v.GetFactoryKey(), e.key)
	switch {
	case addressKeys[factory]:
		e.address = true
	case factory == boolFactory:
		e.truth = true
	case !stringFactories[factory]:
		if v.GetFactoryKey() == "" {
			return e, fmt.Errorf("object_key: %q has no supported factory; set factory_key", e.key)
		}
		return e, fmt.Errorf("factory_key: %q is not supported", factory)
	}
	switch s := v.GetSharedWithUpstream(); s {
	case commonv3.FilterStateValue_NONE:
	case commonv3.FilterStateValue_ONCE:
		e.share = filter.Once
	case commonv3.FilterStateValue_TRANSITIVE:
		e.share = filter.Transitive
	default:
		return e, fmt.Errorf("shared_with_upstream: unknown value %d", s)
	}
	var err error
	if e.value, err = compileFormat(v.GetFormatString(), o); err != nil {
		return e, fmt.Errorf("format_string: %w", err)
	}
	return e, nil
}

// outcome is what becomes of a key.
type outcome uint8

const (
	set    outcome = iota
	remove         // there is no value
	leave          // what is there stays, as in Envoy: the value is to be skipped, or makes no object
)

// eval computes a value. Most are a text that the request or its connection has already, which known finds.
func (e *entry) eval(r *telemetry.Record, known func([]byte) string) (text string, o outcome) {
	buf := scratch.Get().(*[]byte)
	defer scratch.Put(buf)
	var ok bool
	*buf, ok = e.value.AppendValue((*buf)[:0], r)
	switch {
	case e.skipEmpty && len(*buf) == 0:
		return "", leave
	case !ok:
		return "", remove
	}
	text = known(*buf)
	if e.truth && text != "true" && text != "false" {
		return "", leave
	}
	if !e.address {
		return text, set
	}
	a, err := netip.ParseAddrPort(text)
	if err != nil || a.Addr().Zone() != "" || !plainPort(text) {
		return "", leave // a host name, as the authority of a CONNECT may be
	}
	if *buf = a.AppendTo((*buf)[:0]); string(*buf) == text {
		return text, set
	}
	return string(*buf), set
}

// scratch is where values are put together.
var scratch = sync.Pool{New: func() any { return new([]byte) }}

// known returns b as a text, one of these if it is equal.
func known(b []byte, texts ...string) string {
	for _, t := range texts {
		if string(b) == t {
			return t
		}
	}
	return string(b)
}

// plainPort refuses a port that is read here, but that another parser may read otherwise, as "080".
func plainPort(text string) bool {
	port := text[strings.LastIndexByte(text, ':')+1:]
	return port == "0" || port[0] != '0'
}

type httpFilter struct {
	filter.Named
	entries    []entry
	clearRoute bool
}

// Request computes the values of one request.
func (f *httpFilter) Request(x *filter.Exchange) filter.Action {
	if x.Conn.TLS { // the principals are those of this very connection; nothing has put them into the record yet
		x.Record.PeerPrincipal, x.Record.LocalPrincipal = x.Conn.PeerURISAN, x.Conn.LocalURISAN
	}
	there := func(b []byte) string {
		return known(b, x.Request.Authority, x.Conn.RemoteText, x.Conn.PeerURISAN, x.Conn.LocalURISAN)
	}
	for i := range f.entries {
		e := &f.entries[i]
		text, o := e.eval(x.Record, there)
		switch o {
		case leave:
			continue
		case set:
			x.State.Set(e.key, text, e.share)
		case remove:
			x.State.Delete(e.key)
			if _, there := x.Conn.State.Get(e.key); there {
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
	entries    []entry
	serverName bool
}

// ReadsServerName implements [filter.ServerNameReader].
func (f *networkFilter) ReadsServerName() bool { return f.serverName }

// Connect computes the values of one connection. It denies none.
func (f *networkFilter) Connect(c *filter.Conn) *filter.Denial {
	r := telemetry.Record{}
	for i := range f.entries {
		c.Describe(&r) // an entry may change what the next one reads
		e := &f.entries[i]
		switch text, o := e.eval(&r, func(b []byte) string { return known(b, r.PeerPrincipal, r.LocalPrincipal) }); o {
		case set:
			c.State.Set(e.key, text, e.share)
		case remove:
			c.State.Delete(e.key)
		case leave:
		}
	}
	return nil
}
