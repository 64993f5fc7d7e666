// Package peermetadata finds out which workload the client is, and says which one this proxy is.
//
// What it does: looks the client's address up among the workloads that the control plane knows, or reads what the client's proxy says in
// the header baggage; in the order of the configuration, until one of them knows. The endpoint's workload is looked up by the request's
// own life, once an endpoint has been chosen, so that part of the configuration needs no filter.
//
// Configured by: a TypedStruct io.istio.http.peer_metadata.Config (downstream_discovery: workload_discovery, baggage; upstream_discovery:
// workload_discovery; downstream_propagation and upstream_propagation: baggage; shared_with_upstream, for a CONNECT); network:
// envoy.tcp.metadataexchange.config.MetadataExchange (enable_discovery; protocol is an ALPN name that is never negotiated inside a tunnel).
// The two messages of envoy.extensions.network_filters.peer_metadata carry peers across an internal connection that does not
// exist here: package config leaves them out.
//
// Refuses: nothing; peers are labels of metrics and columns of logs, and no policy asks for them. Notes: every other field by name, such
// as discovery by istio_headers.
//
// Writes: Record.Source (downstream_peer, downstream_peer_obj in log formats); for a connection, and a CONNECT whose tunnel is to
// know its client, Conn.Peer; the header baggage of answers and requests.
//
// With x-forwarded-network naming another network than this one's, the address is that network's, and is not looked up.
//
// It is part of the proxy's inside, which may change with any release: see docs/reference/compatibility.md.
package peermetadata

import (
	"fmt"
	"net/http"
	"net/netip"
	"slices"
	"strings"

	"google.golang.org/protobuf/types/known/structpb"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/header"
)

// Options are what the filters need to know.
type Options struct {
	// Peer finds the workload that has an address, nil if none is known. It returns the same pointer for the same workload as
	// long as the workload does not change: metrics use it as a key.
	Peer func(netip.Addr) *telemetry.Peer
	// Network is the name of this proxy's network (node metadata NETWORK); empty if it has none.
	Network string
	// Baggage is what this proxy says of itself; see [Baggage].
	Baggage string
}

// HTTP returns the compiler of the HTTP filter.
func HTTP(o Options) filter.Compiler[filter.HTTP] {
	cache := &baggageCache{}
	return filter.NewCompiler(func(name filter.Named, c *structpb.Struct) (filter.HTTP, error) {
		f := &httpFilter{Named: name, options: o, baggageCache: cache}
		r := configReader{fields: c.GetFields()}
		f.discoveryMethods = r.methods("downstream_discovery", methodWorkloadDiscovery, methodBaggage)
		r.methods("upstream_discovery", methodWorkloadDiscovery, "upstream_filter_state")
		f.propagateDownstream = len(r.methods("downstream_propagation", methodBaggage)) > 0 && o.Baggage != ""
		f.propagateUpstream = len(r.methods("upstream_propagation", methodBaggage)) > 0 && o.Baggage != ""
		f.sharedWithUpstream = r.field("shared_with_upstream").GetBoolValue()
		f.NoteList = r.collectNotes()
		if f.propagateDownstream {
			return responseBaggageFilter{f}, nil
		}
		return f, nil
	})
}

// MetadataExchange returns the compiler of the network filter istio.metadata_exchange.
func MetadataExchange(o Options) filter.Compiler[filter.Network] {
	return filter.NewCompiler(func(name filter.Named, c *structpb.Struct) (filter.Network, error) {
		r := configReader{fields: c.GetFields()}
		r.field("protocol")
		enabled := r.field("enable_discovery").GetBoolValue()
		return &networkFilter{Named: name, options: o, discoveryEnabled: enabled, NoteList: r.collectNotes()}, nil
	})
}

// The methods by which peers are found and told.
const (
	methodWorkloadDiscovery = "workload_discovery"
	methodBaggage           = "baggage"
)

// reader takes fields out of a TypedStruct, whose names are in either of the two forms that protobuf has in JSON.
type configReader struct {
	fields   map[string]*structpb.Value
	consumed []string
	notes    []string
}

func (r *configReader) field(name string) *structpb.Value {
	camel := camelCase(name)
	r.consumed = append(r.consumed, name, camel)
	if v := r.fields[name]; v != nil {
		return v
	}
	return r.fields[camel]
}

// methods returns which of the known methods a list has, in its order, and notes the others.
func (r *configReader) methods(name string, known ...string) (list []string) {
	for i, method := range r.field(name).GetListValue().GetValues() {
		for kind := range method.GetStructValue().GetFields() {
			if j := slices.IndexFunc(known, func(k string) bool { return kind == k || kind == camelCase(k) }); j >= 0 {
				list = append(list, known[j])
			} else {
				r.notes = append(r.notes, fmt.Sprintf("%s[%d].%s: not supported", name, i, kind))
			}
		}
	}
	return list
}

// rest are the notes, with the fields that nobody asked for.
func (r *configReader) collectNotes() []string {
	for name := range r.fields {
		if !slices.Contains(r.consumed, name) {
			r.notes = append(r.notes, name+": not supported")
		}
	}
	slices.Sort(r.notes)
	return r.notes
}

func camelCase(name string) string {
	words := strings.Split(name, "_")
	for i, w := range words[1:] {
		words[i+1] = strings.ToUpper(w[:1]) + w[1:]
	}
	return strings.Join(words, "")
}

type httpFilter struct {
	filter.Named
	filter.NoteList
	options                                Options
	baggageCache                           *baggageCache
	discoveryMethods                       []string
	sharedWithUpstream                     bool
	propagateDownstream, propagateUpstream bool
}

// Request finds the client.
func (f *httpFilter) Request(x *filter.Exchange) filter.Action {
	if len(f.discoveryMethods) > 0 {
		x.Record.Source = f.findPeer(x)
		if f.sharedWithUpstream && x.Request.Method == http.MethodConnect { // then the connection is this request's alone
			x.Conn.Peer = x.Record.Source
		}
	}
	if f.propagateUpstream {
		x.Request.Fields.Set(header.Baggage, f.options.Baggage)
	}
	return filter.Continue
}

func (f *httpFilter) findPeer(x *filter.Exchange) *telemetry.Peer {
	network, ok := x.Request.Get("x-forwarded-network")
	otherNetwork := ok && network != f.options.Network
	for _, method := range f.discoveryMethods {
		var peer *telemetry.Peer
		switch {
		case method == methodBaggage:
			if value, ok := x.Request.Get(methodBaggage); ok {
				peer = f.baggageCache.lookup(value)
			}
		case otherNetwork:
		case x.Record.Source != nil: // the owner of the connection has found it already
			peer = x.Record.Source
		default:
			peer = f.options.Peer(x.Conn.Remote.Addr().Unmap())
		}
		if peer != nil {
			return peer
		}
	}
	return nil
}

// answering is the filter when it says in answers who this proxy is.
type responseBaggageFilter struct{ *httpFilter }

// Response adds the header.
func (f responseBaggageFilter) Response(x *filter.Exchange) {
	x.Response.Fields.Set(header.Baggage, f.options.Baggage)
}

type networkFilter struct {
	filter.Named
	filter.NoteList
	options          Options
	discoveryEnabled bool
}

// Connect finds the client. It denies nobody.
func (f *networkFilter) Connect(c *filter.Conn) *filter.Denial {
	if f.discoveryEnabled && c.Peer == nil {
		c.Peer = f.options.Peer(c.Remote.Addr().Unmap())
	}
	return nil
}
