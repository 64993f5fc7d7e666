package adstest

import (
	"errors"
	"maps"
	"slices"
	"time"

	discoveryv3 "github.com/envoyproxy/go-control-plane/envoy/service/discovery/v3"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"
)

// Get returns the named resource, or nil if there is none.
func (s *Server) Get(typeURL, name string) *anypb.Any {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.listLocked(typeURL).get(name).GetResource()
}

// List returns all resources of a type.
func (s *Server) List(typeURL string) []*discoveryv3.Resource {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.listLocked(typeURL).resources)
}

// Set is like [Server.SetResources] for messages that contain their names.
func (s *Server) Set(messages ...proto.Message) {
	var resources []*discoveryv3.Resource
	for _, m := range messages {
		resources = append(resources, Pack(m))
	}
	s.SetResources(resources...)
}

// SetResources adds or replaces resources, and sends those that have changed to
// their subscribers, if there are any. It does not wait.
func (s *Server) SetResources(resources ...*discoveryv3.Resource) {
	s.mu.Lock()
	defer s.mu.Unlock()
	var changed []*discoveryv3.Resource
	for _, r := range resources {
		if old := s.listLocked(typeOf(r)).put(r); !proto.Equal(old, r) {
			changed = append(changed, r)
		}
	}
	for p := range s.proxies {
		unwanted := func(r *discoveryv3.Resource) bool { return !p.wants(typeOf(r), r.GetName()) }
		s.enqueueLocked(p, newBatch(slices.DeleteFunc(slices.Clone(changed), unwanted), nil))
	}
}

// Remove deletes the named resource, or all of the type if name is "*", and
// notifies the subscribers.
func (s *Server) Remove(typeURL, name string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	names := s.listLocked(typeURL).deleteFunc(func(n string) bool { return name == "*" || n == name })
	for p := range s.proxies {
		wanted := slices.DeleteFunc(slices.Clone(names), func(n string) bool { return !p.wants(typeURL, n) })
		s.enqueueLocked(p, newBatch(nil, map[string][]string{typeURL: wanted}))
	}
}

// StoreWithoutPush adds or replaces r without sending it. Only proxies that
// subscribe to r afterward receive it.
func (s *Server) StoreWithoutPush(r *discoveryv3.Resource) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.listLocked(typeOf(r)).put(r)
}

// Push adds or replaces resources and sends all of them, even unchanged ones,
// to every proxy. It fails if none is connected. Push returns the time just
// before the first byte was sent, so that a measurement of the proxy excludes
// the time spent on serialization.
func (s *Server) Push(resources []*discoveryv3.Resource) (time.Time, error) {
	return s.PushUpdate(NewUpdate(resources...))
}

// An Update holds resources that are already serialized.
type Update struct {
	resources []*discoveryv3.Resource
	batch     batch
}

// NewUpdate serializes resources for [Server.PushUpdate]. A load generator calls
// it before a measurement, because a large resource would delay its requests.
func NewUpdate(resources ...*discoveryv3.Resource) Update { return newUpdate(resources, nil) }

func newUpdate(resources []*discoveryv3.Resource, removed map[string][]string) Update {
	b := newBatch(resources, removed)
	b.encode()
	return Update{resources: resources, batch: b}
}

// PushUpdate is like [Server.Push] for resources that are already serialized.
func (s *Server) PushUpdate(u Update) (time.Time, error) {
	s.mu.Lock()
	for _, r := range u.resources {
		s.listLocked(typeOf(r)).put(r)
	}
	proxies := slices.Collect(maps.Keys(s.proxies))
	started := make(chan time.Time, len(proxies))
	for _, p := range proxies {
		b := u.batch
		b.started = started
		s.enqueueLocked(p, b)
	}
	s.mu.Unlock()
	if len(proxies) == 0 {
		return time.Time{}, errors.New("cannot push: no proxy is connected")
	}
	select {
	case at := <-started:
		return at, nil
	case <-proxies[0].stream.Context().Done():
		return time.Time{}, errors.New("the proxy disconnected during a push")
	}
}

// ReplaceResources replaces all resources, and pushes the differences. Changed
// resources are sent in the given order, and removals are sent last. Like
// istiod, ReplaceResources resends the endpoints of a changed cluster, because
// Envoy keeps using the old cluster until it receives them.
func (s *Server) ReplaceResources(all []*discoveryv3.Resource) error {
	var changed []*discoveryv3.Resource
	kept := map[[2]string]bool{}
	changedClusters := map[string]bool{}
	s.mu.Lock()
	for _, r := range all {
		kept[[2]string{typeOf(r), r.GetName()}] = true
		resend := typeOf(r) == typeEndpoint && changedClusters[r.GetName()]
		if !resend && proto.Equal(s.listLocked(typeOf(r)).get(r.GetName()), r) {
			continue
		}
		if typeOf(r) == typeCluster {
			changedClusters[r.GetName()] = true
		}
		changed = append(changed, r)
	}
	removed := map[string][]string{}
	for typeURL, list := range s.byType {
		removed[typeURL] = list.deleteFunc(func(name string) bool { return !kept[[2]string{typeURL, name}] })
	}
	s.mu.Unlock()
	_, err := s.PushUpdate(newUpdate(changed, removed))
	return err
}
func (s *Server) listLocked(typeURL string) *resourceList {
	if s.byType[typeURL] == nil {
		s.byType[typeURL] = &resourceList{indexByName: map[string]int{}}
	}
	return s.byType[typeURL]
}
