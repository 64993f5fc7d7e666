package recheck

import (
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
)

// RequestSnapshots holds copies of a request's attributes, taken before the
// first filter and after each non-RBAC filter in [AccessFilters]. If a
// configuration push adds an RBAC policy while the request is in flight, the
// policy is evaluated on the copy for its position in the filter chain. The
// zero value is empty. It is not safe for concurrent use.
type SavedRequestAttributes struct{ snapshots []requestSnapshot }

type requestSnapshot struct {
	head            *message.Head
	dynamicMetadata filter.DynamicMetadata
	filterState     filter.FilterStateMap
}

// Save appends a copy of the current headers, metadata and filter state of the
// request x. It reuses the memory of snapshots that [RequestSnapshots.Reset]
// has cleared.
func (s *SavedRequestAttributes) Save(x *filter.Exchange) {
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
func (s *SavedRequestAttributes) Reset() {
	for i := range s.snapshots {
		s.snapshots[i].head.Reset()
		s.snapshots[i].dynamicMetadata.Reset()
		s.snapshots[i].filterState.Reset()
	}
	s.snapshots = s.snapshots[:0]
}

// Clone returns a compact copy of the snapshots. A tunnel needs such a copy
// because it outlives the pooled memory of its CONNECT request. Save and Reset
// must not be called on the copy.
func (s *SavedRequestAttributes) Clone() SavedRequestAttributes {
	list := make([]requestSnapshot, len(s.snapshots))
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
	return SavedRequestAttributes{list}
}

// A SnapshotCache lets the tunnels of one connection share the saved attributes
// of their CONNECT requests. Those attributes are usually equal, and separate
// copies would be a fifth of an idle tunnel's memory. The cache keeps the
// latest [RequestSnapshots] of a few connections. The zero value is ready for
// concurrent use.
type ConnectAttributesCache struct {
	latestAttributesByConnID [64]atomic.Pointer[SavedRequestAttributes]
}

// Clone returns a compact, read-only copy of the request snapshots s. If the
// cache holds an equal copy for the given connection, it returns that one
// instead of allocating.
func (c *ConnectAttributesCache) CloneOrReuseEqual(connectionID uint64, s *SavedRequestAttributes) *SavedRequestAttributes {
	slot := &c.latestAttributesByConnID[connectionID%uint64(len(c.latestAttributesByConnID))]
	if old := slot.Load(); old != nil && slices.EqualFunc(old.snapshots, s.snapshots, sameSnapshot) {
		return old
	}
	clone := new(s.Clone())
	slot.Store(clone)
	return clone
}

// sameSnapshot reports whether a and b are equal. It treats snapshots with
// metadata as different, because a CONNECT request rarely has any.
func sameSnapshot(a, b requestSnapshot) bool {
	return equalRequestHeaders(a.head, b.head) && a.filterState.Equal(&b.filterState) && a.dynamicMetadata.IsEmpty() &&
		b.dynamicMetadata.IsEmpty()
}

// IsUpgrade reports whether the client requested a protocol switch, as a
// WebSocket client does. There must be at least one snapshot.
func (s *SavedRequestAttributes) IsUpgrade() bool { return s.snapshots[0].head.Upgrade != "" }

func sameRequestTarget(a, b *message.Head) bool {
	return a.Method == b.Method && a.Scheme == b.Scheme && a.Authority == b.Authority && a.Path == b.Path
}

func equalRequestHeaders(a, b *message.Head) bool {
	return sameRequestTarget(a, b) && a.Upgrade == b.Upgrade && slices.Equal(a.Fields.All(), b.Fields.All())
}

// ImmutableRequestAttributes holds the attributes of a request that no filter
// changes.
type AttributesUnchangedByFilters struct {
	Conn *filter.Conn
	// Remote and DirectRemote are the DownstreamRemote and
	// DownstreamDirectRemote fields of the request's [telemetry.Record].
	Remote, DirectRemote netip.AddrPort
	// UntrustedClientAddr and IgnorePathParameters are the fields of
	// [filter.Exchange].
	UntrustedClientAddr  netip.Addr
	IgnorePathParameters bool
}

// CheckRequest decides whether an in-flight request is kept, drained or denied
// after a configuration push. It compares the HTTP filters that originally
// allowed the request with the current ones. s must hold the attributes that
// were saved while the request passed the old filters.
func CheckRequest(old, current *AccessControlFilters, s *SavedRequestAttributes, fixed AttributesUnchangedByFilters) Decision {
	return recheckAgainstNewFilters(old, current, func(p filter.ReevaluablePolicy, stages int, stale bool) (*filter.Denial, bool) {
		if stale && !sameRequestTarget(s.snapshots[0].head, s.snapshots[len(s.snapshots)-1].head) {
			// An old filter rewrote the target, and the new filters might do so
			// too.
			return nil, false
		}
		at := &s.snapshots[stages]
		return p.Reevaluate(&filter.Exchange{
			Conn: fixed.Conn, Request: at.head, Metadata: at.dynamicMetadata, State: at.filterState,
			UntrustedClientAddr: fixed.UntrustedClientAddr, IgnorePathParameters: fixed.IgnorePathParameters,
			Record: &telemetry.Record{
				Start: time.Now(), DownstreamRemote: fixed.Remote, DownstreamDirectRemote: fixed.DirectRemote,
			},
		}, stale)
	})
}
