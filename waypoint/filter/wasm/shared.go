package wasm

import (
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
	ready    func(token uint32)
	untold   int // messages of which ready has not been told yet
}

// announce tells the plugin of a queue of each message, one after the other.
func (s *shared) announce(q *queue, token uint32) {
	for more := true; more; {
		s.mu.Lock()
		ready := q.ready
		s.mu.Unlock()
		ready(token)
		s.mu.Lock()
		q.untold--
		more = q.untold > 0
		s.mu.Unlock()
	}
}

// hold counts bytes. false: there are too many.
func (s *shared) hold(more int) bool {
	if s.size+more > maxShared {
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
	if !all.hold(more) {
		return statusInternalFailure
	}
	if all.values == nil {
		all.values = map[[2]string]sharedValue{}
	}
	all.values[key] = sharedValue{slices.Clone(value), old.cas + 1}
	return statusOK
}

func registerQueue(in *instance, a []uint64) result {
	name := in.bytes(a[0], a[1])
	ready := func(token uint32) {
		in.tell(func() error {
			_, err := in.run(nil, onQueueReady, rootID, uint64(token))
			return err
		})
	}
	all := &in.p.h.shared
	all.mu.Lock()
	defer all.mu.Unlock()
	for i, q := range all.queues {
		if q.vm == in.p.vm && q.name == string(name) { // another instance, or a newer configuration
			q.ready = ready
			return in.put32(a[2], uint32(i)+1) //nolint:gosec // few
		}
	}
	if !all.hold(len(name) + entry) {
		return statusInternalFailure
	}
	all.queues = append(all.queues, &queue{vm: in.p.vm, name: string(name), ready: ready})
	return in.put32(a[2], uint32(len(all.queues))) //nolint:gosec // likewise
}

func resolveQueue(in *instance, a []uint64) result {
	vm := in.bytes(a[0], a[1])
	name := in.bytes(a[2], a[3])
	if len(vm) == 0 {
		vm = []byte(in.p.vm)
	}
	all := &in.p.h.shared
	all.mu.Lock()
	defer all.mu.Unlock()
	for i, q := range all.queues {
		if q.vm == string(vm) && q.name == string(name) {
			return in.put32(a[4], uint32(i)+1) //nolint:gosec // likewise
		}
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
	if !all.hold(len(value) + entry) {
		return statusInternalFailure
	}
	q.waiting = append(q.waiting, slices.Clone(value))
	if q.untold++; q.untold == 1 {
		go all.announce(q, uint32(a[0])) //nolint:gosec // likewise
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
	q.waiting = q.waiting[1:]
	all.size -= len(value) + entry
	all.mu.Unlock()
	return give(in, value, a[1], a[2])
}
