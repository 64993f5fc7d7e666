package wds

import (
	"hash/maphash"
	"maps"
	"sync/atomic"
)

// shardCount is the number of shards in a shardedMap. It keeps updates cheap:
// with 100,000 workloads, changing one copies a map of about 400 entries.
const shardCount = 256

// A shardedMap is a copy-on-write map for many readers and one writer. Keys are
// distributed by hash over small immutable maps, and the writer replaces the
// maps that it changes with modified copies. A sync.Map would allocate on each
// lookup to box the key.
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

// beginEdit starts a set of changes to s. Only one edit may be in progress at a
// time.
func (s *shardedMap[K, V]) beginEdit() *shardedMapTransaction[K, V] {
	return &shardedMapTransaction[K, V]{base: s, copiedShards: make(map[int]map[K]V)}
}

// A shardedMapTransaction is a set of changes to a shardedMap that is invisible
// to readers until commit is called.
type shardedMapTransaction[K comparable, V any] struct {
	base         *shardedMap[K, V]
	copiedShards map[int]map[K]V
}

func (t *shardedMapTransaction[K, V]) get(k K) (V, bool) {
	if m, ok := t.copiedShards[t.base.shardIndex(k)]; ok {
		v, ok := m[k]
		return v, ok
	}
	return t.base.get(k)
}

// writableShard returns a Go map in which the transaction t can modify the key
// k. The full map is split by key hash into smaller maps (shards). The first
// call for a shard copies it, so that readers do not see the changes until
// commit.
func (t *shardedMapTransaction[K, V]) writableShard(k K) map[K]V {
	i := t.base.shardIndex(k)
	m, ok := t.copiedShards[i]
	if !ok {
		if old := t.base.shards[i].Load(); old != nil {
			m = maps.Clone(*old)
		} else {
			m = make(map[K]V)
		}
		t.copiedShards[i] = m
	}
	return m
}

func (t *shardedMapTransaction[K, V]) set(k K, v V) { t.writableShard(k)[k] = v }
func (t *shardedMapTransaction[K, V]) remove(k K)   { delete(t.writableShard(k), k) }

// commit makes the transaction's changes visible to readers of the map. The map
// is split by key hash into smaller maps, and commit replaces each modified one
// separately. A concurrent reader may therefore see only some of the changes.
func (t *shardedMapTransaction[K, V]) commit() {
	for i, m := range t.copiedShards {
		if len(m) == 0 {
			t.base.shards[i].Store(nil)
		} else {
			t.base.shards[i].Store(&m)
		}
	}
}
