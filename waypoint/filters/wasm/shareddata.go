package wasm

import (
	"cmp"
	"maps"
	"slices"
	"sync"
	"time"
)

// maxSharedDataBytes limits the data that plugins share with each other: names,
// values and queued messages. Each item is charged entryOverheadBytes extra
// bytes, which is about the memory that an empty item uses.
const (
	maxSharedDataBytes = 64 << 20
	entryOverheadBytes = 128
)

// minIdleBeforeEviction is how long a shared value must have been unused before
// it is evicted from a full store. It keeps a flood of new keys from erasing
// state that is in use, such as a client's request count.
const minIdleBeforeEviction = time.Minute

// A crossPluginStore holds the key-value data and the queues that plugins
// share. Both are scoped by vm_id. It is safe for concurrent use.
type crossPluginStore struct {
	mu           sync.Mutex
	values       map[[2]string]sharedValue // by vm_id and name
	queues       []*sharedQueue
	sizeBytes    int
	lastEviction time.Time
}

type sharedValue struct {
	value      []byte
	casVersion uint32 // incremented by each write
	lastUsed   time.Time
}

// A sharedQueue passes messages from any plugin to the instance that has
// registered the queue.
type sharedQueue struct {
	vmID, name string
	messages   [][]byte
	consumer   *moduleInstance // the instance that registered it last
	unnotified int             // messages not yet announced to consumer
}

// notifyConsumer calls proxy_on_queue_ready in the instance that has registered
// q, once for each message, sequentially, until no notification is pending.
func (s *crossPluginStore) notifyConsumer(q *sharedQueue, token uint64) {
	for more := true; more; {
		s.mu.Lock()
		in := q.consumer
		s.mu.Unlock()
		in.invokeRootCallback(nil, nil, onQueueReady, rootContextID, token)
		s.mu.Lock()
		q.unnotified--
		more = q.unnotified > 0
		s.mu.Unlock()
	}
}

// reserve changes the accounted size of the shared data by the given number of
// bytes. A negative number releases memory. It returns false if the size would
// exceed a limit.
func (s *crossPluginStore) reserve(pool *memoryBudget, more int) bool {
	if more <= 0 {
		pool.release(int64(-more))
	} else if s.sizeBytes+more > sharedDataCapacity(pool) ||
		pool.reserve("shared data", int64(more), 0) != nil {
		return false
	}
	s.sizeBytes += more
	return true
}

// makeRoom evicts the least recently used values if the store lacks room for more
// bytes. The ABI cannot delete a key, so a plugin that has a key for each user
// would otherwise fail from some point on until the proxy restarts.
func (s *crossPluginStore) makeRoom(pm *pluginManager, more int) {
	capacity := sharedDataCapacity(pm.memory)
	if s.sizeBytes+more <= capacity || time.Since(s.lastEviction) < time.Second {
		return
	}
	s.lastEviction = time.Now()
	cutoff := s.lastEviction.Add(-minIdleBeforeEviction)
	var idle []time.Time
	for _, v := range s.values {
		if v.lastUsed.Before(cutoff) {
			idle = append(idle, v.lastUsed)
		}
	}
	if len(idle) == 0 {
		return
	}
	// Evicting a quarter at once makes this search rare.
	slices.SortFunc(idle, time.Time.Compare)
	before := len(s.values)
	newest := idle[min(before/4, len(idle)-1)]
	maps.DeleteFunc(s.values, func(key [2]string, v sharedValue) bool {
		evict := !v.lastUsed.After(newest)
		if evict {
			s.reserve(pm.memory, -len(key[1])-len(v.value)-entryOverheadBytes)
		}
		return evict
	})
	pm.Log.Warn("the shared data of Wasm plugins is full; evicted the least recently used keys",
		"keys", before-len(s.values))
}

// sharedDataCapacity returns the limit for all shared data and queues in bytes.
func sharedDataCapacity(pool *memoryBudget) int {
	return int(min(maxSharedDataBytes, pool.processMemoryLimit()/8))
}

func getSharedData(in *moduleInstance, a []uint64) abiStatus {
	name := in.readBytes(a[0], a[1])
	all := &in.plugin.host.sharedData
	all.mu.Lock()
	key := [2]string{in.plugin.vmID, string(name)}
	v, ok := all.values[key]
	if ok {
		v.lastUsed = time.Now()
		all.values[key] = v
	}
	all.mu.Unlock()
	if !ok {
		return statusNotFound
	}
	if got := copyToPlugin(in, v.value, a[2], a[3]); got != statusOK {
		return got
	}
	return in.writeUint32(a[4], v.casVersion)
}

func setSharedData(in *moduleInstance, a []uint64) abiStatus {
	name := in.readBytes(a[0], a[1])
	value := in.readBytes(a[2], a[3])
	all := &in.plugin.host.sharedData
	key := [2]string{in.plugin.vmID, string(name)}
	cas := uint32(a[4]) // a 32-bit argument
	all.mu.Lock()
	defer all.mu.Unlock()
	all.makeRoom(in.plugin.host, len(name)+len(value)+entryOverheadBytes)
	old, exists := all.values[key]
	if exists && cas != 0 && cas != old.casVersion {
		return statusCasMismatch
	}
	more := len(value) - len(old.value)
	if !exists {
		more += len(name) + entryOverheadBytes
	}
	if !all.reserve(in.plugin.host.memory, more) {
		return in.failOverLimit("shared data")
	}
	if all.values == nil {
		all.values = map[[2]string]sharedValue{}
	}
	all.values[key] = sharedValue{slices.Clone(value), old.casVersion + 1, time.Now()}
	return statusOK
}

// queueID returns the token of the queue with the given vm_id and name, or 0 if
// there is none.
func (s *crossPluginStore) queueID(vm, name string) uint32 {
	return uint32(1 + slices.IndexFunc(s.queues, func(q *sharedQueue) bool {
		return q.vmID == vm && q.name == name
	}))
}

func registerQueue(in *moduleInstance, a []uint64) abiStatus {
	all, name := &in.plugin.host.sharedData, string(in.readBytes(a[0], a[1]))
	all.mu.Lock()
	defer all.mu.Unlock()
	// Otherwise another instance or an older configuration has created the
	// queue.
	if all.queueID(in.plugin.vmID, name) == 0 {
		all.makeRoom(in.plugin.host, len(name)+entryOverheadBytes)
		if !all.reserve(in.plugin.host.memory, len(name)+entryOverheadBytes) {
			return in.failOverLimit("shared data")
		}
		all.queues = append(all.queues, &sharedQueue{vmID: in.plugin.vmID, name: name})
	}
	token := all.queueID(in.plugin.vmID, name)
	all.queues[token-1].consumer = in
	return in.writeUint32(a[2], token)
}

func resolveQueue(in *moduleInstance, a []uint64) abiStatus {
	all, vm := &in.plugin.host.sharedData, cmp.Or(string(in.readBytes(a[0], a[1])), in.plugin.vmID)
	all.mu.Lock()
	defer all.mu.Unlock()
	if token := all.queueID(vm, string(in.readBytes(a[2], a[3]))); token != 0 {
		return in.writeUint32(a[4], token)
	}
	return statusNotFound
}

// queueByToken returns the queue with the given token, or nil if there is none.
func (s *crossPluginStore) queueByToken(token uint64) *sharedQueue {
	if token > 0 && token <= uint64(len(s.queues)) {
		return s.queues[token-1]
	}
	return nil
}

func enqueueSharedQueue(in *moduleInstance, a []uint64) abiStatus {
	value := in.readBytes(a[1], a[2])
	all := &in.plugin.host.sharedData
	all.mu.Lock()
	defer all.mu.Unlock()
	q := all.queueByToken(a[0])
	if q == nil {
		return statusNotFound
	}
	all.makeRoom(in.plugin.host, len(value)+entryOverheadBytes)
	if !all.reserve(in.plugin.host.memory, len(value)+entryOverheadBytes) {
		return in.failOverLimit("shared data")
	}
	q.messages = append(q.messages, slices.Clone(value))
	q.unnotified++
	if q.unnotified == 1 {
		go all.notifyConsumer(q, a[0])
	}
	return statusOK
}

func dequeueSharedQueue(in *moduleInstance, a []uint64) abiStatus {
	all := &in.plugin.host.sharedData
	all.mu.Lock()
	q := all.queueByToken(a[0])
	if q == nil || len(q.messages) == 0 {
		all.mu.Unlock()
		if q == nil {
			return statusNotFound
		}
		return statusEmpty
	}
	value := q.messages[0]
	q.messages[0] = nil
	q.messages = q.messages[1:]
	all.reserve(in.plugin.host.memory, -len(value)-entryOverheadBytes)
	all.mu.Unlock()
	return copyToPlugin(in, value, a[1], a[2])
}
