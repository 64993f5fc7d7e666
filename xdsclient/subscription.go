package xdsclient

import (
	"maps"
	"slices"
	"time"

	discoveryv3 "github.com/envoyproxy/go-control-plane/envoy/service/discovery/v3"
)

// A subscription holds the state of one resource type: the names that the
// client wants, the names that the server knows about, and the resources
// received.
//
// Each wanted name is in namesKnownToServer, in toSubscribe, or in both. It is
// in both if it was unsubscribed and subscribed again before the server was
// notified. toUnsubscribe holds the names whose removal has not been sent yet,
// and is a subset of namesKnownToServer.
type subscription struct {
	typeURL                  string
	wildcard                 bool
	cachesOnlyResourceHashes bool

	wantedNames map[string]bool

	// The following fields describe the current stream.
	initialRequestSent bool // the initial request has been sent
	gotResponse        bool // a response has been received
	// initialVersionsOmitted is true if the initial request omitted the cached
	// versions; see maxInitialVersionsBytes.
	initialVersionsOmitted     bool
	namesKnownToServer         map[string]bool
	toSubscribe, toUnsubscribe map[string]bool

	entries map[string]*cacheEntry
	stats   TypeStats
}

// A cacheEntry holds the accepted version of a resource, its latest rejected
// version, or both.
type cacheEntry struct {
	lastAcceptedResource *Resource // Value is the SHA-256 if digestOnly is set
	lastUpdated          time.Time
	failure              *Failure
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

// remove unsubscribes from the named resource and removes it from the cache. If
// the name is subscribed again before the server has been notified, the client
// still sends both changes. Otherwise the server would not send the resource
// again.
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
	s.initialRequestSent, s.gotResponse, s.initialVersionsOmitted = false, false, false
	clear(s.namesKnownToServer)
	clear(s.toSubscribe)
	clear(s.toUnsubscribe)
}

// takeRequests returns the requests that inform the server of the changes to
// the subscription, and marks those changes as sent. On a new stream it returns
// the initial request.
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
				TypeUrl: s.typeURL, ResourceNamesUnsubscribe: req.ResourceNamesUnsubscribe,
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

// maxInitialVersionsBytes limits the size of initial_resource_versions in an
// initial request. istiod accepts requests of up to 4 MiB and would close the
// stream on every larger one; the versions of 100,000 workloads exceed that.
//
// Above the limit, the request lists no versions and the server sends all
// resources. For a wildcard type, cached resources that are missing from the
// first response are then treated as removed.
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
		if e.lastAcceptedResource != nil {
			versions[name] = e.lastAcceptedResource.Version
			size += len(name) + len(e.lastAcceptedResource.Version) + 8 // 8 bytes of encoding overhead
		}
	}
	s.initialVersionsOmitted = size > maxInitialVersionsBytes
	if !s.initialVersionsOmitted {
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
