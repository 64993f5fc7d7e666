package recheck

import (
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// Snapshots records how a request's headers, metadata and filter state looked
// as it passed through the filter chain. It holds one copy from before the
// first filter, and one from after each non-RBAC filter listed in [Plan].
//
// If a push adds an RBAC policy while the request is in flight, the proxy
// evaluates the policy on the copy that matches the policy's position in the
// chain. The zero value is empty. It is not safe for concurrent use.
type Snapshots struct{ snapshots []snapshot }

type snapshot struct {
	head            *message.Head
	dynamicMetadata filter.DynamicMetadata
	filterState     filter.State
}

// Save appends a copy of the current headers, metadata and filter state of the
// request x. It reuses the memory of snapshots that [Snapshots.Reset] has
// cleared.
func (s *Snapshots) Save(x *filter.Exchange) {
	s.snapshots = slices.Grow(s.snapshots, 1)[:len(s.snapshots)+1]
	last := &s.snapshots[len(s.snapshots)-1]
	if last.head == nil {
		last.head = new(message.Head)
	}
	last.head.CopyFrom(x.Request)
	last.dynamicMetadata.CopyFrom(&x.Metadata)
	last.filterState.CopyFrom(&x.State)
}

// Reset clears all snapshots and keeps their memory.
func (s *Snapshots) Reset() {
	for i := range s.snapshots {
		s.snapshots[i].head.Reset()
		s.snapshots[i].dynamicMetadata.Reset()
		s.snapshots[i].filterState.Reset()
	}
	s.snapshots = s.snapshots[:0]
}

// Clone returns a compact deep copy of the saved request attributes in s. A
// tunnel needs its own copy, because the memory of its CONNECT request is
// reused while the tunnel is still open. The copy is read-only, so do not call
// Save or Reset on it.
func (s *Snapshots) Clone() Snapshots {
	list := make([]snapshot, len(s.snapshots))
	for i := range list {
		from, to := &s.snapshots[i], &list[i]
		if i > 0 && equalRequestHeaders(from.head, s.snapshots[i-1].head) {
			to.head = list[i-1].head
		} else {
			to.head = new(*from.head)
			to.head.Fields = from.head.Fields.Clone()
		}
		to.dynamicMetadata.CopyFrom(&from.dynamicMetadata)
		to.filterState.CopyFrom(&from.filterState)
	}
	return Snapshots{list}
}

// A ConnectCache deduplicates the copies of CONNECT requests that open tunnels
// keep for checking against new policies. The tunnels of one connection usually
// have identical CONNECT requests, and a separate copy would be a fifth of an
// idle tunnel's memory. The cache keeps the latest copy for each of a few
// connections. The zero value is ready to use and safe for concurrent use.
type ConnectCache struct {
	last [64]atomic.Pointer[Snapshots]
}

// Intern returns a read-only copy of s, the saved attributes of a CONNECT
// request. If the previous tunnel on the same connection had equal attributes
// and its copy is still cached, the method returns that copy instead of
// allocating a new one.
func (c *ConnectCache) Intern(connectionID uint64, s *Snapshots) *Snapshots {
	slot := &c.last[connectionID%uint64(len(c.last))]
	if old := slot.Load(); old != nil && slices.EqualFunc(old.snapshots, s.snapshots, equalSnapshots) {
		return old
	}
	clone := new(s.Clone())
	slot.Store(clone)
	return clone
}

// equalSnapshots reports whether two saved copies of a request have equal
// headers and filter state. It returns false if either has dynamic metadata.
// CONNECT requests rarely have any, so comparing it is not worthwhile.
func equalSnapshots(a, b snapshot) bool {
	return equalRequestHeaders(a.head, b.head) && a.filterState.Equal(&b.filterState) && a.dynamicMetadata.IsEmpty() &&
		b.dynamicMetadata.IsEmpty()
}

// First returns the headers of the first snapshot, or nil if there is none.
func (s *Snapshots) First() *message.Head {
	if len(s.snapshots) == 0 {
		return nil
	}
	return s.snapshots[0].head
}

// IsUpgrade reports whether the client requested a protocol switch, as a
// WebSocket client does. There must be at least one snapshot.
func (s *Snapshots) IsUpgrade() bool { return s.snapshots[0].head.Upgrade != "" }

func sameRequestTarget(a, b *message.Head) bool {
	return a.Method == b.Method && a.Scheme == b.Scheme && a.Authority == b.Authority && a.Path == b.Path
}

func equalRequestHeaders(a, b *message.Head) bool {
	return sameRequestTarget(a, b) && a.Upgrade == b.Upgrade && slices.Equal(a.Fields.All(), b.Fields.All())
}

// FixedAttributes holds the attributes of a request that no filter changes.
type FixedAttributes struct {
	DownstreamConn *filter.Conn
	// Remote and DirectRemote are the DownstreamRemote and
	// DownstreamDirectRemote fields of the request's [telemetry.Record].
	Remote, DirectRemote netip.AddrPort
	// Route is the route on which the request was forwarded, or nil.
	Route filter.PrefixRewriter
	// The remaining fields are those of [filter.Exchange].
	ForwardedClient      netip.Addr
	ForwardedByGateway   bool
	UntrustedHeaders     *header.Fields
	IgnorePathParameters bool
	KeepEscapedSlashes   bool
	HoldNotice           string
}

// CheckRequest decides whether an in-flight request is kept, drained or denied
// after a configuration push. old lists the HTTP filters that the request
// passed, and current lists those of the new configuration. s holds the copies
// of the request that were saved as it passed the old filters. fixed holds the
// attributes that no filter can change, such as the connection.
func CheckRequest(old, current *Plan, s *Snapshots, fixed FixedAttributes) Decision {
	return compare(old, current, func(p filter.Reevaluator, stages int, stale bool) (*filter.Denial, bool) {
		if stale && !sameRequestTarget(s.snapshots[0].head, s.snapshots[len(s.snapshots)-1].head) {
			// An old filter rewrote the target, and the new filters might
			// do so too.
			return nil, false
		}
		return p.Reevaluate(s.exchange(stages, fixed), stale)
	})
}

// Measure shows an in-flight request to the dry-run probe of a new filter chain,
// in which the given number of stages precede the probe. A long stream would
// otherwise appear in no metric before enforcement ends it.
func Measure(probe filter.DryRunProbe, stages int, s *Snapshots, fixed FixedAttributes) {
	probe.MeasureOpenRequest(s.exchange(min(stages, len(s.snapshots)-1), fixed))
}

// exchange returns the request as it was after the given number of stages.
func (s *Snapshots) exchange(stages int, fixed FixedAttributes) *filter.Exchange {
	at := &s.snapshots[stages]
	x := &filter.Exchange{
		Conn:                 fixed.DownstreamConn,
		Request:              at.head,
		Metadata:             at.dynamicMetadata,
		State:                at.filterState,
		ForwardedClient:      fixed.ForwardedClient,
		UntrustedHeaders:     fixed.UntrustedHeaders,
		ForwardedByGateway:   fixed.ForwardedByGateway,
		IgnorePathParameters: fixed.IgnorePathParameters,
		KeepEscapedSlashes:   fixed.KeepEscapedSlashes,
		Record: &telemetry.Record{
			Start:                  time.Now(),
			DownstreamRemote:       fixed.Remote,
			DownstreamDirectRemote: fixed.DirectRemote,
		},
	}
	x.SetForwardedRoute(fixed.Route)
	x.SetHoldNotice(fixed.HoldNotice)
	return x
}
