package xdsclient

import (
	"maps"
	"slices"
	"time"

	discoveryv3 "github.com/envoyproxy/go-control-plane/envoy/service/discovery/v3"
)

// A subscription holds the client's delta xDS state for one resource type. It
// tracks the resource names that the client wants, the names that it has sent
// to the server, and the resources received.
//
// These invariants hold:
//
//   - Each wanted name is in namesKnownToServer (already sent) or toSubscribe
//     (not sent yet).
//   - A name is in both only if it was unsubscribed and subscribed again before
//     either change was sent.
//   - toUnsubscribe holds the unsubscriptions that have not been sent yet, and
//     is a subset of namesKnownToServer.
type subscription struct {
	typeURL    string
	wildcard   bool
	hashesOnly bool

	wantedNames map[string]bool

	// The following fields describe the current stream.
	initialRequestSent bool
	gotResponse        bool
	lastReply          reply // valid if gotResponse is true
	// versionsOmitted is true if the initial request omitted the cached
	// versions; see maxInitialVersionsBytes.
	versionsOmitted            bool
	namesKnownToServer         map[string]bool
	toSubscribe, toUnsubscribe map[string]bool

	entries map[string]*cacheEntry
	stats   TypeStats
}

// A cacheEntry holds the accepted version of a resource, its latest rejected
// version, or both.
type cacheEntry struct {
	accepted    *Resource // Value is the SHA-256 if hashesOnly is set
	lastUpdated time.Time
	failure     *Failure
}

func newSubscription(typeURL string) *subscription {
	return &subscription{
		typeURL:            typeURL,
		wantedNames:        make(map[string]bool),
		namesKnownToServer: make(map[string]bool),
		toSubscribe:        make(map[string]bool),
		toUnsubscribe:      make(map[string]bool),
		entries:            make(map[string]*cacheEntry),
	}
}

// isSubscribed reports whether the subscription includes the resource with the
// given name.
func (s *subscription) isSubscribed(name string) bool { return s.wildcard || s.wantedNames[name] }

func (s *subscription) add(name string) {
	if s.wantedNames[name] {
		return
	}
	s.wantedNames[name] = true
	s.toSubscribe[name] = true
}

// remove unsubscribes from the named resource and deletes it from the cache.
// The unsubscription is sent even if the caller subscribes to the name again
// right away. Otherwise the server would assume that the client still has the
// resource, and would not send it again.
func (s *subscription) remove(name string) {
	if !s.wantedNames[name] {
		return
	}
	delete(s.wantedNames, name)
	delete(s.toSubscribe, name)
	delete(s.entries, name)
	if s.namesKnownToServer[name] {
		s.toUnsubscribe[name] = true
	}
}

func (s *subscription) resetStreamState() {
	s.initialRequestSent = false
	s.gotResponse = false
	s.versionsOmitted = false
	clear(s.namesKnownToServer)
	clear(s.toSubscribe)
	clear(s.toUnsubscribe)
}

// takePendingXDSRequests returns the requests that inform the server of the
// changes to the subscription, and marks those changes as sent. On a new stream
// it returns the initial request.
func (s *subscription) takePendingXDSRequests() []*discoveryv3.DeltaDiscoveryRequest {
	if !s.initialRequestSent {
		if !s.wildcard && len(s.wantedNames) == 0 {
			// An initial request without names would subscribe to all
			// resources.
			return nil
		}
		return []*discoveryv3.DeltaDiscoveryRequest{s.initialRequest()}
	}
	if len(s.toSubscribe) == 0 && len(s.toUnsubscribe) == 0 {
		return nil
	}
	req := &discoveryv3.DeltaDiscoveryRequest{
		TypeUrl:                  s.typeURL,
		ResourceNamesSubscribe:   sortedNames(s.toSubscribe),
		ResourceNamesUnsubscribe: sortedNames(s.toUnsubscribe),
	}
	out := []*discoveryv3.DeltaDiscoveryRequest{req}
	for name := range s.toSubscribe {
		if s.toUnsubscribe[name] {
			// In a single request, the unsubscription and the subscription
			// would cancel out. Unsubscribe in a separate request first, so
			// that the server sees the subscription as a change.
			first := &discoveryv3.DeltaDiscoveryRequest{
				TypeUrl:                  s.typeURL,
				ResourceNamesUnsubscribe: req.ResourceNamesUnsubscribe,
			}
			req.ResourceNamesUnsubscribe = nil
			out = []*discoveryv3.DeltaDiscoveryRequest{first, req}
			break
		}
	}
	for name := range s.toUnsubscribe {
		delete(s.namesKnownToServer, name)
	}
	maps.Copy(s.namesKnownToServer, s.toSubscribe)
	clear(s.toSubscribe)
	clear(s.toUnsubscribe)
	return out
}

// maxInitialVersionsBytes limits the size of the initial_resource_versions
// field in the first request of an xDS stream. istiod closes the stream if a
// request exceeds 4 MiB, and the versions of 100,000 workloads are larger than
// that.
//
// If the versions exceed the limit, the client omits all of them, and the
// server sends every resource again. For a wildcard subscription, the client
// then treats any cached resource that is missing from the first response as
// removed.
const maxInitialVersionsBytes = 2 << 20

// initialRequest returns the first request for this type on a stream. The
// request lists the versions of the accepted resources, so that the server can
// report removals and omit unchanged resources. Resources that were never
// accepted are not listed.
func (s *subscription) initialRequest() *discoveryv3.DeltaDiscoveryRequest {
	req := &discoveryv3.DeltaDiscoveryRequest{TypeUrl: s.typeURL, ResourceNamesSubscribe: sortedNames(s.wantedNames)}
	versions := make(map[string]string, len(s.entries))
	size := 0
	for name, e := range s.entries {
		if e.accepted != nil {
			versions[name] = e.accepted.Version
			// 8 bytes of encoding overhead.
			size += len(name) + len(e.accepted.Version) + 8
		}
	}
	s.versionsOmitted = size > maxInitialVersionsBytes
	if !s.versionsOmitted {
		req.InitialResourceVersions = versions
	}
	s.initialRequestSent = true
	maps.Copy(s.namesKnownToServer, s.wantedNames)
	clear(s.toSubscribe)
	clear(s.toUnsubscribe)
	s.stats.Attempts++
	return req
}

// sortedNames returns the keys of set in sorted order, which makes requests
// deterministic.
func sortedNames[V any](set map[string]V) []string {
	return slices.Sorted(maps.Keys(set))
}
