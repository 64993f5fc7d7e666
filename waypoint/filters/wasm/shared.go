package wasm

import (
	"cmp"
	"slices"
	"sync"
)

// maxShared bounds what plugins share with each other, in bytes: names, values, and what waits in queues. Each of these counts for entry bytes more, which is about what it
// takes when it is empty.
const (
	maxShared = 64 << 20
	entry     = 128
)

// shared is what plugins share: values by name, and queues. Plugins see those of their own vm_id. It may be used from any goroutine.
type shared struct {
	mu     sync.Mutex
	values map[[2]string]sharedValue // by vm_id and name
	queues []*queue
	size   int
}

type sharedValue struct {
	value []byte
	cas   uint32 // changes with each change
}

// queue passes messages from plugins to the one that has registered it.
type queue struct {
	vm, name string
	waiting  [][]byte
	reader   *instance // that has registered it last
	untold   int       // messages of which it has not been told yet
}

// announce tells the plugin of a queue of each message, one after the other.
func (s *shared) announce(q *queue, token uint64) {
	for more := true; more; {
		s.mu.Lock()
		in := q.reader
		s.mu.Unlock()
		in.tell(nil, nil, onQueueReady, rootID, token)
		s.mu.Lock()
		q.untold--
		more = q.untold > 0
		s.mu.Unlock()
	}
}

// hold counts bytes. false: there are too many.
func (s *shared) hold(pool *memoryPool, more int) bool {
	if more <= 0 {
		pool.release(int64(-more))
	} else if int64(s.size+more) > min(maxShared, pool.limit()/8) || pool.reserve("shared data", int64(more), 0) != nil {
		return false
	}
	s.size += more
	return true
}

func getShared(in *instance, a []uint64) result {
	name := in.bytes(a[0], a[1])
	all := &in.p.h.shared
	all.mu.Lock()
	v, ok := all.values[[2]string{in.p.vm, string(name)}]
	all.mu.Unlock()
	if !ok {
		return statusNotFound
	}
	if got := give(in, v.value, a[2], a[3]); got != statusOK {
		return got
	}
	return in.put32(a[4], v.cas)
}

func setShared(in *instance, a []uint64) result {
	name := in.bytes(a[0], a[1])
	value := in.bytes(a[2], a[3])
	all, key, cas := &in.p.h.shared, [2]string{in.p.vm, string(name)}, uint32(a[4]) //nolint:gosec // it has 32 bits
	all.mu.Lock()
	defer all.mu.Unlock()
	old, there := all.values[key]
	if there && cas != 0 && cas != old.cas {
		return statusCasMismatch
	}
	more := len(value) - len(old.value)
	if !there {
		more += len(name) + entry
	}
	if !all.hold(in.p.h.memory, more) {
		return in.exceeded("shared data")
	}
	if all.values == nil {
		all.values = map[[2]string]sharedValue{}
	}
	all.values[key] = sharedValue{slices.Clone(value), old.cas + 1}
	return statusOK
}

// token is that of a queue by its name; 0: there is none.
func (s *shared) token(vm, name string) uint32 {
	return uint32(1 + slices.IndexFunc(s.queues, func(q *queue) bool { return q.vm == vm && q.name == name })) //nolint:gosec // few
}

func registerQueue(in *instance, a []uint64) result {
	all, name := &in.p.h.shared, string(in.bytes(a[0], a[1]))
	all.mu.Lock()
	defer all.mu.Unlock()
	if all.token(in.p.vm, name) == 0 { // else another instance has made it, or an older configuration
		if !all.hold(in.p.h.memory, len(name)+entry) {
			return in.exceeded("shared data")
		}
		all.queues = append(all.queues, &queue{vm: in.p.vm, name: name})
	}
	token := all.token(in.p.vm, name)
	all.queues[token-1].reader = in
	return in.put32(a[2], token)
}

func resolveQueue(in *instance, a []uint64) result {
	all, vm := &in.p.h.shared, cmp.Or(string(in.bytes(a[0], a[1])), in.p.vm)
	all.mu.Lock()
	defer all.mu.Unlock()
	if token := all.token(vm, string(in.bytes(a[2], a[3]))); token != 0 {
		return in.put32(a[4], token)
	}
	return statusNotFound
}

// queue finds a queue by its token.
func (s *shared) queue(token uint64) *queue {
	if token > 0 && token <= uint64(len(s.queues)) {
		return s.queues[token-1]
	}
	return nil
}

func enqueue(in *instance, a []uint64) result {
	value := in.bytes(a[1], a[2])
	all := &in.p.h.shared
	all.mu.Lock()
	defer all.mu.Unlock()
	q := all.queue(a[0])
	if q == nil {
		return statusNotFound
	}
	if !all.hold(in.p.h.memory, len(value)+entry) {
		return in.exceeded("shared data")
	}
	q.waiting = append(q.waiting, slices.Clone(value))
	if q.untold++; q.untold == 1 {
		go all.announce(q, a[0])
	}
	return statusOK
}

func dequeue(in *instance, a []uint64) result {
	all := &in.p.h.shared
	all.mu.Lock()
	q := all.queue(a[0])
	if q == nil || len(q.waiting) == 0 {
		all.mu.Unlock()
		if q == nil {
			return statusNotFound
		}
		return statusEmpty
	}
	value := q.waiting[0]
	q.waiting[0] = nil
	q.waiting = q.waiting[1:]
	all.hold(in.p.h.memory, -len(value)-entry)
	all.mu.Unlock()
	return give(in, value, a[1], a[2])
}
