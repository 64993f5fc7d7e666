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
func (m *WeakMap[K, V]) GetOrCreate(key K, create func() (*V, error)) (*V, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if v := m.entries[key].Value(); v != nil {
		return v, nil
	}
	v, err := create()
	if err != nil {
		return nil, err
	}
	if m.entries == nil {
		m.entries = map[K]weak.Pointer[V]{}
	}
	m.entries[key] = weak.Make(v)

	// A cleanup keeps alive whatever it refers to, and the owner of m may refer to v.
	owner := weak.Make(m)
	runtime.AddCleanup(v, func(key K) {
		if m := owner.Value(); m != nil {
			m.deleteCollected(key)
		}
	}, key)
	return v, nil
}

// Lookup returns the value for key, or nil if there is none.
func (m *WeakMap[K, V]) Lookup(key K) *V {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.entries[key].Value()
}

func (m *WeakMap[K, V]) deleteCollected(key K) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.entries[key].Value() == nil { // otherwise it has been created again
		delete(m.entries, key)
	}
}

// All yields the values that are still in use, in no particular order. yield
// must not call methods of m.
func (m *WeakMap[K, V]) All(yield func(K, *V) bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for key, p := range m.entries {
		if v := p.Value(); v != nil && !yield(key, v) {
			return
		}
	}
}

// Len returns the number of entries, including any whose value has been
// released but not yet removed.
func (m *WeakMap[K, V]) Len() int {
	m.mu.Lock()
	defer m.mu.Unlock()
	return len(m.entries)
}
