package xdsclient

import (
	"maps"
	"slices"
	"time"
)

// TypeStats holds the counters for one resource type. Names in parentheses are
// the equivalent Envoy statistics.
type TypeStats struct {
	// Received reports whether any response of this type has arrived, whether
	// it was accepted or not.
	Received bool
	// Attempts counts the initial requests and the responses (update_attempt).
	Attempts uint64
	// Accepted counts the responses that were acknowledged with an ACK, because
	// they had no rejected resource or unapplied part (update_success).
	Accepted uint64
	// Rejected counts the responses that were acknowledged with a NACK
	// (update_rejected).
	Rejected uint64
	// Unchanged counts the resources that were received with the same bytes as
	// their accepted version.
	Unchanged uint64
	// Bytes is the total serialized size of the received resources.
	Bytes uint64

	// SystemVersion is the system_version_info of the last response that was
	// fully accepted (version_text).
	SystemVersion string
	Nonce         string // Nonce is the nonce of the last response.
	// LastUpdate is the time at which the last response was processed
	// (update_time). It is zero if there has been none.
	LastUpdate time.Time
	// LastError is the error_detail that was sent for the last response. It is
	// empty if that response was accepted.
	LastError string
	// LastErrorTime is the time of the last NACK. It is zero if there has been
	// none.
	LastErrorTime time.Time
}

// A Failure describes a rejected version of a resource. It corresponds to
// error_state in a config dump.
type Failure struct {
	Resource *Resource // the rejected version
	Time     time.Time
	// Details lists each invalid field and the reason, separated by "; ".
	Details string
}

// An Entry is the cached state of one resource.
type Entry struct {
	Name string
	// Accepted is the active version of the resource, or nil if no version has
	// been accepted.
	Accepted *Resource
	// LastUpdated is the time at which Accepted became active. Receiving the
	// same bytes again does not change it.
	LastUpdated time.Time
	// Failure describes the latest version if that version was rejected, and is
	// nil otherwise.
	Failure *Failure
}

// A TypeSnapshot is the state of one resource type at a point in time. It
// shares the immutable resources with the cache.
type TypeSnapshot struct {
	TypeURL  string
	Wildcard bool
	// Names holds the subscribed names in sorted order. It is empty for a
	// wildcard subscription.
	Names   []string
	Entries []Entry // sorted by name
	TypeStats
}

// snapshotForTypeURL returns a copy of the state of typeURL. The snapshot is
// empty if the type has never been subscribed to.
func (m *stateMachine) snapshotForTypeURL(typeURL string) TypeSnapshot {
	s := m.subsByType[typeURL]
	if s == nil {
		return TypeSnapshot{TypeURL: typeURL}
	}
	out := TypeSnapshot{
		TypeURL:   typeURL,
		Wildcard:  s.wildcard,
		Names:     sortedNames(s.wantedNames),
		TypeStats: s.stats,
		Entries:   make([]Entry, 0, len(s.entries)),
	}
	for _, name := range slices.Sorted(maps.Keys(s.entries)) {
		e := s.entries[name]
		out.Entries = append(out.Entries, Entry{
			Name:        name,
			Accepted:    s.publicResource(e.accepted),
			LastUpdated: e.lastUpdated,
			Failure:     e.failure,
		})
	}
	return out
}

// rejectedEntries returns the entries of typeURL whose latest version was
// rejected, in no particular order.
func (m *stateMachine) rejectedEntries(typeURL string) (out []Entry) {
	s := m.subsByType[typeURL]
	if s == nil {
		return nil
	}
	for name, e := range s.entries {
		if e.failure != nil {
			out = append(out, Entry{
				Name:        name,
				Accepted:    s.publicResource(e.accepted),
				LastUpdated: e.lastUpdated,
				Failure:     e.failure,
			})
		}
	}
	return out
}

// accepted returns the accepted version of the named resource, or false if
// there is none.
func (m *stateMachine) accepted(typeURL, name string) (*Resource, bool) {
	s := m.subsByType[typeURL]
	if s == nil || s.entries[name] == nil || s.entries[name].accepted == nil {
		return nil, false
	}
	return s.publicResource(s.entries[name].accepted), true
}

// publicResource prepares the cached resource r for returning to a user of the
// client. For resource types listed in [Config.DigestOnly], the cache stores a
// SHA-256 digest in Value instead of the resource's bytes. For those types, the
// result is a copy of r with Value unset. For other types, it is r itself.
func (s *subscription) publicResource(r *Resource) *Resource {
	if r == nil || !s.hashesOnly {
		return r
	}
	return &Resource{TypeURL: r.TypeURL, Name: r.Name, Version: r.Version}
}
