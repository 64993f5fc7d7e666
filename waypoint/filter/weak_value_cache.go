package filter

import (
	"runtime"
	"sync"
	"weak"
)

// A WeakMap is a map with weak pointers to its values. An entry disappears when
// nothing else references its value. Filters use it to keep state across
// configuration pushes: a newly compiled filter finds the value that the old
// filter still holds. The zero value is an empty cache.
type WeakMap[K comparable, V any] struct {
	mu      sync.Mutex
	entries map[K]weak.Pointer[V]
}

// GetOrCreate returns the value for key. If there is none, it calls create and
// caches the result.
func (s *WeakMap[K, V]) GetOrCreate(key K, create func() (*V, error)) (*V, error) {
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
	runtime.AddCleanup(v, s.deleteCollected, key)
	return v, nil
}

// Lookup returns the value for key, or nil if there is none.
func (s *WeakMap[K, V]) Lookup(key K) *V {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.entries[key].Value()
}

func (s *WeakMap[K, V]) deleteCollected(key K) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.entries[key].Value() == nil { // otherwise it has been created again
		delete(s.entries, key)
	}
}

// All yields the values that are still in use, in no particular order. yield
// must not call methods of s.
func (s *WeakMap[K, V]) All(yield func(K, *V) bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for key, p := range s.entries {
		if v := p.Value(); v != nil && !yield(key, v) {
			return
		}
	}
}

// Len returns the number of entries, including any whose value has been
// released but not yet removed.
func (s *WeakMap[K, V]) Len() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.entries)
}
