package filter

import (
	"runtime"
	"sync"
	"weak"
)

// Shared are things that filters have in common, by what makes them the same: each is there for as long as somebody holds it. So a push finds what the configuration before
// it had. The zero value has none.
type WeakCache[K comparable, V any] struct {
	mu      sync.Mutex
	entries map[K]weak.Pointer[V]
}

// Get returns what there is for key, or else makes it.
func (s *WeakCache[K, V]) GetOrCreate(key K, create func() (*V, error)) (*V, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if v := s.entries[key].Value(); v != nil {
		return v, nil
	}
	v, err := create()
	if err != nil {
		return nil, err
	}
	if s.entries == nil {
		s.entries = map[K]weak.Pointer[V]{}
	}
	s.entries[key] = weak.Make(v)
	runtime.AddCleanup(v, s.deleteIfCollected, key)
	return v, nil
}

// Find returns the value for key, or nil if there is none.
func (s *WeakCache[K, V]) Find(key K) *V {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.entries[key].Value()
}

func (s *WeakCache[K, V]) deleteIfCollected(key K) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.entries[key].Value() == nil { // else somebody has made it again
		delete(s.entries, key)
	}
}

// All yields the values that are still in use, in no order. yield must not call
// methods of s.
func (s *WeakCache[K, V]) All(yield func(K, *V) bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for key, p := range s.entries {
		if v := p.Value(); v != nil && !yield(key, v) {
			return
		}
	}
}

// Len is how many there are, with those that have just been let go.
func (s *WeakCache[K, V]) Len() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.entries)
}
