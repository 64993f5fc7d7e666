package wds

import (
	"hash/maphash"
	"maps"
	"sync/atomic"
)

// shardCount keeps a change cheap: with 100,000 workloads, one that changes copies a map of 400, not of 100,000.
const shardCount = 256

// shards is a map for many readers and one writer. It is split by hash into small maps that are never modified: a writer copies the
// ones that it changes and swaps them. (sync.Map would allocate to box the key of each look-up.)
type shardedMap[K comparable, V any] struct {
	seed   maphash.Seed
	shards [shardCount]atomic.Pointer[map[K]V]
}

func (s *shardedMap[K, V]) init() { s.seed = maphash.MakeSeed() }

func (s *shardedMap[K, V]) shardIndex(k K) int {
	return int(maphash.Comparable(s.seed, k) % shardCount)
}

func (s *shardedMap[K, V]) get(k K) (V, bool) {
	if m := s.shards[s.shardIndex(k)].Load(); m != nil {
		v, ok := (*m)[k]
		return v, ok
	}
	var none V
	return none, false
}

func (s *shardedMap[K, V]) len() int {
	n := 0
	for i := range s.shards {
		if m := s.shards[i].Load(); m != nil {
			n += len(*m)
		}
	}
	return n
}

// edit begins a change. There must be only one at a time.
func (s *shardedMap[K, V]) beginEdit() *mapEdit[K, V] {
	return &mapEdit[K, V]{base: s, copiedShards: make(map[int]map[K]V)}
}

// edit is a change that readers do not see yet.
type mapEdit[K comparable, V any] struct {
	base         *shardedMap[K, V]
	copiedShards map[int]map[K]V
}

func (e *mapEdit[K, V]) get(k K) (V, bool) {
	if m, ok := e.copiedShards[e.base.shardIndex(k)]; ok {
		v, ok := m[k]
		return v, ok
	}
	return e.base.get(k)
}

// shard returns the copy that k belongs to.
func (e *mapEdit[K, V]) writableShard(k K) map[K]V {
	i := e.base.shardIndex(k)
	m, ok := e.copiedShards[i]
	if !ok {
		if old := e.base.shards[i].Load(); old != nil {
			m = maps.Clone(*old)
		} else {
			m = make(map[K]V)
		}
		e.copiedShards[i] = m
	}
	return m
}

func (e *mapEdit[K, V]) set(k K, v V) { e.writableShard(k)[k] = v }
func (e *mapEdit[K, V]) remove(k K)   { delete(e.writableShard(k), k) }

// commit shows the change to readers.
func (e *mapEdit[K, V]) commit() {
	for i, m := range e.copiedShards {
		if len(m) == 0 {
			e.base.shards[i].Store(nil)
		} else {
			e.base.shards[i].Store(&m)
		}
	}
}
