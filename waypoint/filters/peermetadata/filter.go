// Package peermetadata implements Istio's peer metadata filters, which identify
// the client's workload and advertise this proxy's workload.
//
// The HTTP filter tries the configured discovery methods in order until one
// identifies the client. It either looks up the client's address among the
// workloads known to the control plane, or parses the baggage header from the
// client's proxy. The address is not looked up if x-forwarded-network names a
// different network, because it belongs to that network. The upstream workload
// is looked up by the exchange after an endpoint has been chosen, so upstream
// discovery needs no filter.
//
// The HTTP filter is configured by the TypedStruct
// io.istio.http.peer_metadata.Config and supports:
//   - downstream_discovery with workload_discovery and baggage
//   - upstream_discovery with workload_discovery
//   - downstream_propagation and upstream_propagation with baggage
//   - shared_with_upstream, for CONNECT requests
//
// The network filter is configured by
// envoy.tcp.metadataexchange.config.MetadataExchange and supports
// enable_discovery. Its protocol field is an ALPN name that is never negotiated
// inside a tunnel. The two messages of
// envoy.extensions.network_filters.peer_metadata carry peers across an internal
// connection that this proxy does not have, so package config omits them.
//
// No setting makes the proxy fail closed, because peer metadata appears only in
// metrics and logs and no policy reads it. The proxy reports and ignores every
// other field, such as discovery by istio_headers.
//
// The filters set Record.Source, which log formats read as downstream_peer and
// downstream_peer_obj. They set Conn.Peer for a TCP connection, and for a
// CONNECT request with shared_with_upstream. The HTTP filter can also set the
// baggage header of requests and responses.
package peermetadata

import (
	"fmt"
	"net/http"
	"net/netip"
	"slices"
	"strings"

	"google.golang.org/protobuf/types/known/structpb"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
)

// Options holds the dependencies of the filters.
type Options struct {
	// LookupPeer returns the workload with the given address, or nil if the
	// address is unknown. It must return the same pointer as long as the
	// workload is unchanged, because metrics use the pointer as a key.
	LookupPeer func(netip.Addr) *telemetry.Peer
	// LocalNetworkName is the name of this proxy's network, from the node
	// metadata NETWORK. It may be empty.
	LocalNetworkName string
	// LocalBaggageHeader is the value of the baggage header that describes this
	// proxy. See [Baggage].
	LocalBaggageHeader string
}

// NewHTTPCompiler returns the compiler of the HTTP filter.
func NewHTTPCompiler(o Options) filter.ConfigCompiler[filter.HTTPFilter] {
	cache := &baggageCache{}
	if self := ParseBaggage(o.LocalBaggageHeader); self != nil {
		cache.localCluster = self.Cluster
	}
	return filter.NewCompiler(func(name filter.Named, c *structpb.Struct) (filter.HTTPFilter, error) {
		f := &httpFilter{Named: name, options: o, baggageCache: cache}
		r := configReader{fields: c.GetFields()}
		f.discoveryMethods = r.readMethods("downstream_discovery", peerMethodWorkloadDiscovery,
			peerMethodBaggage)
		r.readMethods("upstream_discovery", peerMethodWorkloadDiscovery, "upstream_filter_state")
		f.propagateDownstream = len(r.readMethods("downstream_propagation", peerMethodBaggage)) > 0 &&
			o.LocalBaggageHeader != ""
		f.propagateUpstream = len(r.readMethods("upstream_propagation", peerMethodBaggage)) > 0 &&
			o.LocalBaggageHeader != ""
		f.sharePeerWithUpstream = r.takeField("shared_with_upstream").GetBoolValue()
		f.ConfigWarningList = r.collectWarnings()
		if f.propagateDownstream {
			return filterWithResponseBaggage{f}, nil
		}
		return f, nil
	})
}

// NewMetadataExchangeCompiler returns the compiler of the network filter
// istio.metadata_exchange.
func NewMetadataExchangeCompiler(o Options) filter.ConfigCompiler[filter.NetworkFilter] {
	return filter.NewCompiler(func(name filter.Named, c *structpb.Struct) (filter.NetworkFilter, error) {
		r := configReader{fields: c.GetFields()}
		r.takeField("protocol")
		enabled := r.takeField("enable_discovery").GetBoolValue()
		return &networkFilter{
			Named:                      name,
			options:                    o,
			isWorkloadDiscoveryEnabled: enabled,
			ConfigWarningList:          r.collectWarnings(),
		}, nil
	})
}

// These are the supported methods of peer discovery and propagation.
const (
	peerMethodWorkloadDiscovery = "workload_discovery"
	peerMethodBaggage           = "baggage"
)

// A configReader reads the fields of a TypedStruct and tracks which of them
// were used. It accepts both the snake_case and the camelCase JSON name of a
// field.
type configReader struct {
	fields         map[string]*structpb.Value
	consumedFields []string
	warnings       []string
}

func (r *configReader) takeField(name string) *structpb.Value {
	camel := camelCase(name)
	r.consumedFields = append(r.consumedFields, name, camel)
	if v := r.fields[name]; v != nil {
		return v
	}
	return r.fields[camel]
}

// readMethods reads the named list field of the configuration, and returns the
// methods of peer discovery or propagation that it lists, in order. A method
// that is not in supportedMethods is skipped and reported as unsupported
// configuration.
func (r *configReader) readMethods(name string, supportedMethods ...string) (list []string) {
	for i, method := range r.takeField(name).GetListValue().GetValues() {
		for kind := range method.GetStructValue().GetFields() {
			if j := slices.IndexFunc(supportedMethods, func(k string) bool {
				return kind == k || kind == camelCase(k)
			}); j >= 0 {
				list = append(list, supportedMethods[j])
			} else {
				r.warnings = append(r.warnings, fmt.Sprintf("%s[%d].%s: not supported", name, i, kind))
			}
		}
	}
	return list
}

// collectWarnings returns the sorted warnings about unsupported configuration.
// They include a warning for each field that was never read.
func (r *configReader) collectWarnings() []string {
	for name := range r.fields {
		if !slices.Contains(r.consumedFields, name) {
			r.warnings = append(r.warnings, name+": not supported")
		}
	}
	slices.Sort(r.warnings)
	return r.warnings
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
	filter.ConfigWarningList
	options                                Options
	baggageCache                           *baggageCache
	discoveryMethods                       []string
	sharePeerWithUpstream                  bool
	propagateDownstream, propagateUpstream bool
}

// Request identifies the client's workload and, if configured, adds this
// proxy's baggage header to the request.
func (f *httpFilter) Request(x *filter.Exchange) filter.Action {
	if len(f.discoveryMethods) > 0 {
		x.Record.Source = f.findPeer(x)
		// A CONNECT does not share its Conn.
		if f.sharePeerWithUpstream && x.Request.Method == http.MethodConnect {
			x.Conn.ClientWorkload = x.Record.Source
		}
	}
	if f.propagateUpstream {
		x.Request.Fields.Set(header.Baggage, f.options.LocalBaggageHeader)
	}
	return filter.Continue
}

func (f *httpFilter) findPeer(x *filter.Exchange) *telemetry.Peer {
	network, ok := x.Request.Get("x-forwarded-network")
	otherNetwork := ok && network != f.options.LocalNetworkName
	// Inside a tunnel, the header is the application's and not its proxy's.
	if otherNetwork && x.Conn.TLS {
		x.State.Set(telemetry.SourceNetworkKey, failures.Clean(network), filter.SharedOnce)
	}
	for _, method := range f.discoveryMethods {
		var peer *telemetry.Peer
		switch {
		case method == peerMethodBaggage:
			if value, ok := x.Request.Get(peerMethodBaggage); ok {
				peer = f.baggageCache.lookup(value)
			}
		case otherNetwork:
		case x.Record.Source != nil: // already looked up for the connection
			peer = x.Record.Source
		default:
			peer = f.options.LookupPeer(x.Conn.RemoteAddr.Addr().Unmap())
		}
		if peer != nil {
			return peer
		}
	}
	return nil
}

// A filterWithResponseBaggage is an httpFilter that also advertises this
// proxy's workload in responses.
type filterWithResponseBaggage struct{ *httpFilter }

// Response sets the baggage header that describes this proxy.
func (f filterWithResponseBaggage) Response(x *filter.Exchange) {
	x.Response.Fields.Set(header.Baggage, f.options.LocalBaggageHeader)
}

type networkFilter struct {
	filter.Named
	filter.ConfigWarningList
	options                    Options
	isWorkloadDiscoveryEnabled bool
}

// Connect identifies the client's workload. It never denies the connection.
func (f *networkFilter) Connect(c *filter.Conn) *filter.Denial {
	if f.isWorkloadDiscoveryEnabled && c.ClientWorkload == nil {
		c.ClientWorkload = f.options.LookupPeer(c.RemoteAddr.Addr().Unmap())
	}
	return nil
}
