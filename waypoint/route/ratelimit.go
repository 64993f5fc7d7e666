package route

import (
	"net/netip"
	"strconv"

	"github.com/gowaypoint/gowaypoint/telemetry/format"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"

	typev3 "github.com/envoyproxy/go-control-plane/envoy/type/v3"
)

// A RateLimit is a compiled entry of rate_limits, which specifies how to build
// a rate limit descriptor for a request. It has no effect unless a rate limit
// filter in the chain requests the descriptor.
type RateLimit struct {
	Stage uint32
	// DisableKey is an Envoy runtime key that disables the limit. The runtime
	// is not supported, so the key matters only for local rate limiting, where
	// Envoy skips every limit that has one.
	DisableKey string
	// OnStreamDone makes the request count when it completes.
	OnStreamDone bool
	// HeaderMode specifies whether x-ratelimit response headers report this
	// limit.
	HeaderMode LimitHeaderMode

	actions     []descriptorEntryFunc
	overrideFor func(x *filter.Exchange) *LimitOverride // may be nil
	hitsAddend  *rateLimitRequestCost                   // nil means one hit
}

// LimitHeaderMode is x_ratelimit_option, which controls the x-ratelimit
// response headers.
type LimitHeaderMode uint8

// The values of x_ratelimit_option. LimitHeadersDefault uses the filter's
// setting.
const (
	LimitHeadersDefault LimitHeaderMode = iota
	LimitHeadersOff
	LimitHeadersOn
)

// A Descriptor is an Envoy rate limit descriptor: the list of key-value pairs
// that one [RateLimit] generates for a request. Requests with equal pairs count
// against the same limit.
type Descriptor struct {
	Entries []DescriptorEntry
	// Limit, if non-nil, overrides the limit configured in the rate limit
	// service.
	Limit *LimitOverride
	// Hits is the request's cost if HasHits is true; otherwise the cost is 1.
	// If NegativeHits is true, Hits is subtracted from the count.
	Hits                  uint64
	HasHits, NegativeHits bool
	HeaderMode            LimitHeaderMode
}

// A DescriptorEntry is one key-value pair of a [Descriptor].
type DescriptorEntry struct{ Key, Value string }

// A LimitOverride is a rate limit that the proxy sends with a descriptor. The
// rate limit service applies it instead of the limit in its own configuration.
type LimitOverride struct {
	Requests uint32
	Unit     typev3.RateLimitUnit
}

// HostLimitMode specifies when a virtual host's rate_limits apply in addition
// to the route's.
type HostLimitMode uint8

// The modes for virtual host rate limits.
const (
	HostLimitsFallback HostLimitMode = iota // only if the route has none; Envoy's default
	HostLimitsInclude
	HostLimitsIgnore
)

// RateLimits returns the rate limits for requests on the route r, as two lists:
// the route's own limits and those of its virtual host. o is the filter's
// vh_rate_limits option, which helps decide whether the virtual host's limits
// apply. Both lists are nil if r is nil or does not forward requests.
func (r *Route) RateLimits(o HostLimitMode) (own, host []RateLimit) {
	if r == nil || r.Forward == nil {
		return nil, nil
	}
	own = r.Forward.RateLimits
	if r.Forward.IncludeHostLimits || o == HostLimitsInclude || (o == HostLimitsFallback && len(own) == 0) {
		host = r.VirtualHost.RateLimits
	}
	return own, host
}

// AppendDescriptor appends the descriptor for the request x to list. It returns
// list unchanged if an action or hits_addend has no value for the request.
func (l *RateLimit) AppendDescriptor(list []Descriptor, x *filter.Exchange) []Descriptor {
	d := Descriptor{Entries: make([]DescriptorEntry, 0, len(l.actions)), HeaderMode: l.HeaderMode}
	for _, action := range l.actions {
		e, ok := action(x)
		if !ok {
			return list
		}
		if e.Key != "" {
			d.Entries = append(d.Entries, e)
		}
	}
	if l.overrideFor != nil {
		d.Limit = l.overrideFor(x)
	}
	if l.hitsAddend != nil {
		n, ok := l.hitsAddend.evaluate(x)
		if !ok {
			return list
		}
		d.Hits = n
		d.HasHits = true
		d.NegativeHits = l.hitsAddend.subtractsHits
	}
	return append(list, d)
}

// A descriptorEntryFunc produces one descriptor entry for a request. An entry
// with an empty key is omitted. If the action returns false, the whole
// descriptor is dropped.
type descriptorEntryFunc func(x *filter.Exchange) (DescriptorEntry, bool)

// rateLimitRequestCost is a compiled hits_addend, which sets the cost of a
// request.
type rateLimitRequestCost struct {
	fixedCost        uint64
	costFormatString *format.Format // if nil, fixedCost is used
	subtractsHits    bool
}

// maxHitsAddend is the maximum cost of one request, as in Envoy.
const maxHitsAddend = 1_000_000_000

func (c *rateLimitRequestCost) evaluate(x *filter.Exchange) (uint64, bool) {
	if c.costFormatString == nil {
		return c.fixedCost, true
	}
	v, _ := c.costFormatString.Value(x.Record)
	n, err := strconv.ParseFloat(v, 64)
	if err != nil || !(n >= 0 && n <= maxHitsAddend) {
		return 0, false
	}
	return uint64(n), true
}

// destinationClusterAction produces the destination_cluster entry from the
// cluster that the request is routed to.
func destinationClusterAction(x *filter.Exchange) (DescriptorEntry, bool) {
	r, cluster := x.Route()
	if r, _ := r.(*Route); r == nil || r.Forward == nil {
		return DescriptorEntry{}, false
	}
	return DescriptorEntry{"destination_cluster", cluster}, true
}

// downstreamClientIP returns the client's address, which may have been taken
// from x-forwarded-for.
func downstreamClientIP(x *filter.Exchange) netip.Addr {
	return x.Record.DownstreamRemote.Addr().Unmap()
}

func remoteAddressAction(x *filter.Exchange) (DescriptorEntry, bool) {
	a := downstreamClientIP(x)
	return DescriptorEntry{"remote_address", a.String()}, a.IsValid()
}

func newMaskedAddressAction(v4, v6 int) descriptorEntryFunc {
	return func(x *filter.Exchange) (DescriptorEntry, bool) {
		a := downstreamClientIP(x)
		bits := v6
		if a.Is4() {
			bits = v4
		}
		p, err := a.WithZone("").Prefix(bits)
		return DescriptorEntry{"masked_remote_address", p.String()}, err == nil && p.IsValid()
	}
}

// optionalEntry returns the rate limit descriptor entry for a request attribute
// that may be missing, such as a header. If present is true, it returns the
// entry {key, value} and true.
//
// Otherwise it returns an empty entry and the value of skip. True then means
// that only this entry is omitted. False means that the whole descriptor is
// dropped.
func optionalEntry(key, value string, present, skip bool) (DescriptorEntry, bool) {
	if !present {
		return DescriptorEntry{}, skip
	}
	return DescriptorEntry{key, value}, true
}
