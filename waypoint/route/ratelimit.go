package route

import (
	"net/netip"
	"strconv"

	"github.com/gowaypoint/gowaypoint/telemetry/format"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"

	typev3 "github.com/envoyproxy/go-control-plane/envoy/type/v3"
)

// RateLimit is one of rate_limits, compiled: how to describe a request to whoever counts requests. A route only says how; the rate
// limit filters of the chain ask for the descriptions, and without one nobody does.
type RateLimit struct {
	Stage uint32
	// DisableKey is a runtime key that turns the limit off. There is no runtime, so it only matters to local rate limits: Envoy leaves
	// out all that have one.
	DisableKey string
	// OnStreamDone: the request is counted when it is over.
	OnStreamDone bool
	// Headers says whether x-ratelimit headers tell of this limit.
	HeaderMode LimitHeaderMode

	actions       []limitAction
	limitOverride func(x *filter.Exchange) *LimitOverride // nil: none
	hits          *hitsAddend                             // nil: one
}

// LimitHeaders is x_ratelimit_option.
type LimitHeaderMode uint8

// The options.
const (
	LimitHeadersDefault LimitHeaderMode = iota
	LimitHeadersOff
	LimitHeadersOn
)

// Descriptor is what one limit makes of a request: those with equal entries are counted together.
type Descriptor struct {
	Entries []DescriptorEntry
	// Limit is what the configuration wants in place of the limit that the rate limit service knows; nil: nothing.
	Limit *LimitOverride
	// Hits is how much the request counts, if HasHits; else it counts once. GiveBack: it takes that much from the count.
	Hits                  uint64
	HasHits, NegativeHits bool
	HeaderMode            LimitHeaderMode
}

// DescriptorEntry is a key and its value.
type DescriptorEntry struct{ Key, Value string }

// LimitOverride is a limit that a request brings along.
type LimitOverride struct {
	Requests uint32
	Unit     typev3.RateLimitUnit
}

// HostLimits says when the rate_limits of the virtual host hold beside those of the route.
type HostLimitMode uint8

// The options.
const (
	HostLimitsFallback HostLimitMode = iota // when the route has none, Envoy's default
	HostLimitsInclude
	HostLimitsIgnore
)

// RateLimits returns the limits that hold for requests of the route: its own, and those of its virtual host. A route that does not forward
// has none.
func (r *Route) RateLimits(o HostLimitMode) (own, host []RateLimit) {
	if r == nil || r.Forward == nil {
		return nil, nil
	}
	own = r.Forward.RateLimits
	if r.Forward.IncludeHostLimits || o == HostLimitsInclude || o == HostLimitsFallback && len(own) == 0 {
		host = r.VirtualHost.RateLimits
	}
	return own, host
}

// Describe adds the limit's descriptor of a request to list, unless one of its actions has no value.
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
	if l.limitOverride != nil {
		d.Limit = l.limitOverride(x)
	}
	if l.hits != nil {
		n, ok := l.hits.evaluate(x)
		if !ok {
			return list
		}
		d.Hits, d.HasHits, d.NegativeHits = n, true, l.hits.negative
	}
	return append(list, d)
}

// limitAction makes one entry. An entry without a key is left out of the descriptor; false: there is no descriptor.
type limitAction func(x *filter.Exchange) (DescriptorEntry, bool)

// limitHits is hits_addend.
type hitsAddend struct {
	fixed    uint64
	format   *format.Format // nil: fixed
	negative bool
}

// maxHits is the most that one request may count, as in Envoy.
const maxHits = 1_000_000_000

func (h *hitsAddend) evaluate(x *filter.Exchange) (uint64, bool) {
	if h.format == nil {
		return h.fixed, true
	}
	v, _ := h.format.Value(x.Record)
	n, err := strconv.ParseFloat(v, 64)
	if err != nil || !(n >= 0 && n <= maxHits) {
		return 0, false
	}
	return uint64(n), true
}

// destinationCluster is the cluster that the request's route leads to.
func destinationClusterAction(x *filter.Exchange) (DescriptorEntry, bool) {
	r, cluster := x.Route()
	if r, _ := r.(*Route); r == nil || r.Forward == nil {
		return DescriptorEntry{}, false
	}
	return DescriptorEntry{"destination_cluster", cluster}, true
}

// remoteAddress is the client's address, which x-forwarded-for may name.
func remoteAddress(x *filter.Exchange) netip.Addr { return x.Record.DownstreamRemote.Addr().Unmap() }

func remoteAddressAction(x *filter.Exchange) (DescriptorEntry, bool) {
	a := remoteAddress(x)
	return DescriptorEntry{"remote_address", a.String()}, a.IsValid()
}

func newMaskedAddressAction(v4, v6 int) limitAction {
	return func(x *filter.Exchange) (DescriptorEntry, bool) {
		a := remoteAddress(x)
		bits := v6
		if a.Is4() {
			bits = v4
		}
		p, err := a.WithZone("").Prefix(bits)
		return DescriptorEntry{"masked_remote_address", p.String()}, err == nil && p.IsValid()
	}
}

// described is an entry whose value may be missing: then the action is passed over with skip, else there is no descriptor.
func optionalEntry(key, value string, present, skip bool) (DescriptorEntry, bool) {
	if !present {
		return DescriptorEntry{}, skip
	}
	return DescriptorEntry{key, value}, true
}
