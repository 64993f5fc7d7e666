package filter

import (
	"runtime"
	"sync"
	"weak"
)

// Shared are things that filters have in common, by what makes them the same: each is there for as long as somebody holds it. So a push finds what the configuration before
// it had. The zero value has none.
type Shared[K comparable, V any] struct {
	mu    sync.Mutex
	known map[K]weak.Pointer[V]
}

// Get returns what there is for key, or else makes it.
func (s *Shared[K, V]) Get(key K, create func() (*V, error)) (*V, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if v := s.known[key].Value(); v != nil {
		return v, nil
	}
	v, err := create()
	if err != nil {
		return nil, err
	}
	if s.known == nil {
		s.known = map[K]weak.Pointer[V]{}
	}
	s.known[key] = weak.Make(v)
	runtime.AddCleanup(v, s.forget, key)
	return v, nil
}

// Find returns the value for key, or nil if there is none.
func (s *Shared[K, V]) Find(key K) *V {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.known[key].Value()
}

func (s *Shared[K, V]) forget(key K) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.known[key].Value() == nil { // else somebody has made it again
		delete(s.known, key)
	}
}

// All yields the values that are still in use, in no order. yield must not call
// methods of s.
func (s *Shared[K, V]) All(yield func(K, *V) bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for key, p := range s.known {
		if v := p.Value(); v != nil && !yield(key, v) {
			return
		}
	}
}

// Len is how many there are, with those that have just been let go.
func (s *Shared[K, V]) Len() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.known)
}
