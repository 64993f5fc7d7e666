package vm

import (
	"strings"
	"unsafe"
)

// Go's garbage collector frees a state's objects, but it cannot report how much
// of the heap belongs to one state. The state therefore adds up its
// allocations. When the sum exceeds what it has reserved from its Budget, it
// walks its objects to measure how much is still reachable, and adjusts the
// reservation. The reservation includes headroom in proportion to the reachable
// memory, so the cost of measuring is proportional to the bytes allocated.

// A Budget is the pool from which a [State] reserves its memory.
type Budget interface {
	// Reserve reserves n more bytes. It returns false if they are not
	// available.
	Reserve(n int) bool
	// Release returns n reserved bytes to the budget.
	Release(n int)
}

// The sizes of objects in bytes, without their variable parts.
const (
	valueSize    = int(unsafe.Sizeof(Value{}))
	stringSize   = int(unsafe.Sizeof(luaString{}))
	tableSize    = int(unsafe.Sizeof(Table{})) + 8 // rounded up to its size class
	entrySize    = int(unsafe.Sizeof(tableEntry{}))
	functionSize = int(unsafe.Sizeof(function{})) + 8
	nativeSize   = 32 // an estimate for the Go closure
	cellSize     = int(unsafe.Sizeof(upvalueCell{}))
	userdataSize = int(unsafe.Sizeof(Userdata{})) + 8
	threadSize   = int(unsafe.Sizeof(Thread{}))
	frameSize    = int(unsafe.Sizeof(frame{}))
)

// slackBytes is the number of bytes that a state may allocate beyond its
// reservation. It lets small scripts keep running while large requests have
// exhausted the budget.
const slackBytes = 32 << 10

// A memoryAccount tracks the memory of a State. All sizes are in bytes.
type memoryAccount struct {
	budget   Budget
	reserved int
	live     int // reachable at the last measurement
	retained int // the part of live that does not depend on a task
	used     int // live plus later allocations
	total    int // allocated since the state was created
	// closedTaskBytes is the memory allocated by the tasks that were closed
	// since the last measurement.
	closedTaskBytes int
	epoch           uint32
}

// alloc counts n bytes that are about to be allocated. It aborts the running
// task if the budget cannot cover them.
func (s *State) alloc(n int) {
	s.total += n
	if s.used += n; s.used > s.reserved+slackBytes && s.current != nil {
		s.remeasureAndReserve(n)
	}
}

func (s *State) remeasureAndReserve(n int) {
	s.measure()
	if !s.reserveFor(s.live + n) {
		Abort(ErrMemoryLimit)
	}
	s.used += n
}

// reserveFor adjusts the reservation so that it covers need bytes, with
// headroom. It returns false if the memory is not available.
func (s *State) reserveFor(need int) bool {
	small := need < 4*slackBytes && need < s.reserved+slackBytes/2
	return s.setReservation(need+need/2) || s.setReservation(need+need/16) || small
}

func (s *State) setReservation(total int) bool {
	if total <= s.reserved {
		s.budget.Release(s.reserved - total)
	} else if !s.budget.Reserve(total - s.reserved) {
		return false
	}
	s.reserved = total
	return true
}

// RetainsMoreThan reports whether more than limit bytes are reachable from the
// globals, and therefore outlive all tasks. It notices growth only after the
// state has measured its memory.
func (s *State) RetainsMoreThan(limit int) bool {
	if s.retained > limit {
		// The script may have dropped the data since.
		s.measure()
	}
	return s.retained > limit
}

// measure finds the reachable memory and clears the entries of weak tables that
// refer to unreachable objects.
func (s *State) measure() {
	s.epoch++
	w := heapWalker{epoch: s.epoch, size: int(unsafe.Sizeof(*s)), mode: s.eventNames[eventMode], gray: s.gray}
	w.add(s.globals.Value())
	w.add(s.Registry.Value())
	for _, meta := range s.typeMeta {
		w.addTable(meta)
	}
	w.drain()
	s.retained = w.size
	for t := s.tasks; t != nil; t = t.nextTask {
		w.add(t.value())
	}
	w.drain()
	w.clearWeak()
	if s.lastConcat != nil && s.lastConcat.mark != s.epoch {
		s.lastConcat, s.lastConcatBuf = nil, nil
	}
	if cap(w.gray) <= 256 {
		clear(w.gray[:cap(w.gray)])
		s.gray = w.gray
	} else {
		s.gray = nil
	}
	s.live, s.used, s.closedTaskBytes = w.size, w.size, 0
	s.steps -= w.visited / 4
}

// A heapWalker marks the reachable Lua objects and adds up their sizes.
type heapWalker struct {
	epoch   uint32
	mode    Value   // the string "__mode"
	gray    []Value // marked objects whose references have not been followed
	weak    []*Table
	size    int
	visited int
}

// markOf returns a pointer to the mark of v, or nil if v is not an object that
// can refer to other objects.
func markOf(v Value) *uint32 {
	switch v.Kind() {
	case KindTable:
		return &v.Table().mark
	case KindFunction:
		return &v.function().mark
	case KindUserdata:
		return &v.Userdata().mark
	case KindThread:
		return &v.thread().mark
	case kindCell:
		return &v.cell().mark
	}
	return nil
}

func (w *heapWalker) add(v Value) {
	w.visited++
	if s := v.str(); s != nil {
		if s.mark != w.epoch {
			s.mark = w.epoch
			w.size += stringSize + s.size
		}
	} else if mark := markOf(v); mark != nil && *mark != w.epoch {
		*mark = w.epoch
		w.gray = append(w.gray, v)
	}
}

func (w *heapWalker) addTable(t *Table) {
	if t != nil {
		w.add(t.Value())
	}
}

func (w *heapWalker) drain() {
	for len(w.gray) > 0 {
		v := w.gray[len(w.gray)-1]
		w.gray = w.gray[:len(w.gray)-1]
		switch v.Kind() {
		case KindTable:
			w.visitTable(v.Table())
		case KindFunction:
			w.visitFunction(v.function())
		case KindUserdata:
			w.size += userdataSize + v.Userdata().Size
			w.addTable(v.Userdata().Meta)
		case KindThread:
			w.visitThread(v.thread())
		case kindCell:
			w.size += cellSize
			w.add(v.cell().v)
		}
	}
}

func (w *heapWalker) visitTable(t *Table) {
	w.size += tableSize + cap(t.array)*valueSize + entriesSize(cap(t.entries))
	var weakKeys, weakValues bool
	if t.meta != nil {
		w.addTable(t.meta)
		if mode := t.meta.Get(w.mode).str(); mode != nil && len(mode.text) < 16 {
			weakKeys, weakValues = strings.Contains(mode.text, "k"), strings.Contains(mode.text, "v")
			w.weak = append(w.weak, t)
		}
	}
	follow := func(v Value, weak bool) {
		if !weak || markOf(v) == nil {
			w.add(v)
		}
	}
	for _, v := range t.array {
		follow(v, weakValues)
	}
	for i := range t.entries {
		follow(t.entries[i].key, weakKeys)
		follow(t.entries[i].value, weakValues)
	}
}

func (w *heapWalker) visitFunction(f *function) {
	w.size += functionSize + 8*len(f.upvalues)
	w.addTable(f.env)
	for _, c := range f.upvalues {
		w.add(c.value())
	}
	if f.proto == nil {
		w.size += nativeSize
		return
	}
	w.visitProto(f.proto)
}

// visitProto counts p and its nested functions. The parser's limit on nesting
// bounds the recursion.
func (w *heapWalker) visitProto(p *funcProto) {
	if p.mark == w.epoch {
		return
	}
	p.mark = w.epoch
	w.size += p.size
	for _, v := range p.constants {
		w.add(v)
	}
	for _, child := range p.children {
		w.visitProto(child)
	}
}

func (w *heapWalker) visitThread(t *Thread) {
	w.size += threadSize + len(t.stack)*valueSize + cap(t.frames)*frameSize + t.scratchBytes + t.keptBytes
	end := min(t.stackExtent(), len(t.stack))
	for _, v := range t.stack[:end] {
		w.add(v)
	}
	// Leftovers would keep uncounted objects alive.
	clear(t.stack[end:])
	for i := range t.frames {
		w.add(t.frames[i].fn.value())
	}
	clear(t.frames[len(t.frames):cap(t.frames)])
}

func (w *heapWalker) clearWeak() {
	unreachable := func(v Value) bool {
		mark := markOf(v)
		return mark != nil && *mark != w.epoch
	}
	for _, t := range w.weak {
		for i, v := range t.array {
			if unreachable(v) {
				t.array[i] = Value{}
			}
		}
		t.trimArray()
		for i := range t.entries {
			if e := &t.entries[i]; unreachable(e.key) {
				e.key, e.value = Value{}, Value{}
			} else if unreachable(e.value) {
				e.value = Value{}
			}
		}
	}
}

// ChargeScratch counts n bytes that the running [Native] holds outside of Lua
// values. The bytes stay counted until the Native returns.
func (t *Thread) ChargeScratch(n int) {
	t.alloc(n)
	t.scratchBytes += n
}

// ChargeRetained counts n bytes that the host holds until the task is closed. A
// negative n undoes an earlier call.
func (t *Thread) ChargeRetained(n int) {
	t.alloc(max(n, 0))
	t.task.keptBytes += n
}

// A stringBuilder builds a string inside a Native, and counts its memory.
type stringBuilder struct {
	t     *Thread
	bytes []byte
}

func (b *stringBuilder) write(text string) {
	if need := len(b.bytes) + len(text); need > cap(b.bytes) {
		size := max(need, 64, cap(b.bytes)+cap(b.bytes)/2)
		b.t.ChargeScratch(size)
		b.t.scratchBytes -= cap(b.bytes)
		b.bytes = append(make([]byte, 0, size), b.bytes...)
	}
	b.t.SpendSteps(1 + len(text)/bytesPerStep)
	b.bytes = append(b.bytes, text...)
}

// finish returns the built string as a Lua value. The builder must not be used
// afterwards.
func (b *stringBuilder) finish() Value {
	if len(b.bytes) < 256 {
		return b.t.Bytes(b.bytes)
	}
	return adoptString(b.bytes)
}
