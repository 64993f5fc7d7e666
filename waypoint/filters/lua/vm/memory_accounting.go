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
	valueSize       = int(unsafe.Sizeof(Value{}))
	stringSize      = int(unsafe.Sizeof(luaString{}))
	tableSize       = int(unsafe.Sizeof(Table{})) + 8 // rounded up to its size class
	tableEntrySize  = int(unsafe.Sizeof(tableEntry{}))
	functionSize    = int(unsafe.Sizeof(function{})) + 8
	nativeFuncSize  = 32 // an estimate for the Go closure
	upvalueCellSize = int(unsafe.Sizeof(upvalueCell{}))
	userdataSize    = int(unsafe.Sizeof(Userdata{})) + 8
	threadSize      = int(unsafe.Sizeof(Thread{}))
	frameSize       = int(unsafe.Sizeof(frame{}))
)

// maxBytesBeyondReservation is the number of bytes that a Lua state may
// allocate in addition to the memory that it has reserved from its [Budget]. It
// lets small scripts keep running while large requests have exhausted the
// budget.
const maxBytesBeyondReservation = 32 << 10

// A memoryUsageTracker tracks the memory of a State. All sizes are in bytes.
type memoryUsageTracker struct {
	budget              Budget
	reservedBytes       int
	reachableBytes      int // reachable at the last measurement
	globalBytes         int // the part of reachableBytes that does not depend on a task
	usedBytes           int // reachableBytes plus later allocations
	totalAllocatedBytes int // allocated since the state was created
	// closedThreadBytes is the memory allocated by the tasks that were closed
	// since the last measurement.
	closedThreadBytes int
	gcMarkEpoch       uint32
}

// chargeAllocation counts n bytes that are about to be allocated against the
// script's memory limit. It aborts the running script if the [Budget] has too
// little memory.
func (s *State) chargeAllocation(n int) {
	s.totalAllocatedBytes += n
	s.usedBytes += n
	if s.usedBytes > s.reservedBytes+maxBytesBeyondReservation && s.runningThread != nil {
		s.measureAndReserve(n)
	}
}

func (s *State) measureAndReserve(n int) {
	s.measureReachable()
	if !s.resizeMemoryReservation(s.reachableBytes + n) {
		AbortScript(ErrMemoryLimit)
	}
	s.usedBytes += n
}

// resizeMemoryReservation changes the amount of memory reserved from the
// [Budget] to the given number of bytes plus some headroom. It returns false if
// the memory is not available.
func (s *State) resizeMemoryReservation(need int) bool {
	small := need < 4*maxBytesBeyondReservation && need < s.reservedBytes+maxBytesBeyondReservation/2
	return s.setReserved(need+need/2) || s.setReserved(need+need/16) || small
}

func (s *State) setReserved(total int) bool {
	if total <= s.reservedBytes {
		s.budget.Release(s.reservedBytes - total)
	} else if !s.budget.Reserve(total - s.reservedBytes) {
		return false
	}
	s.reservedBytes = total
	return true
}

// GlobalsExceedBytes reports whether the Lua global variables keep more than
// limit bytes alive. Such memory is not freed when a script invocation ends.
// The result is based on the last measurement of the Lua heap, so recent growth
// may be missed.
func (s *State) GlobalsExceedBytes(limit int) bool {
	if s.globalBytes > limit {
		// The script may have dropped the data since.
		s.measureReachable()
	}
	return s.globalBytes > limit
}

// measureReachable finds the reachable memory and clears the entries of weak
// tables that refer to unreachable objects.
func (s *State) measureReachable() {
	s.gcMarkEpoch++
	w := heapWalker{
		markEpoch:         s.gcMarkEpoch,
		reachableBytes:    int(unsafe.Sizeof(*s)),
		modeMetafieldName: s.metamethodNames[eventMode],
		grayObjects:       s.walkStack,
	}
	w.markValue(s.globals.Value())
	w.markValue(s.Registry.Value())
	for _, meta := range s.typeMetatables {
		w.markTable(meta)
	}
	w.visitGrayObjects()
	s.globalBytes = w.reachableBytes
	for t := s.openTopLevelThreads; t != nil; t = t.nextRootThread {
		w.markValue(t.asLuaValue())
	}
	w.visitGrayObjects()
	w.clearWeakEntries()
	if s.lastConcatResult != nil && s.lastConcatResult.gcMark != s.gcMarkEpoch {
		s.lastConcatResult = nil
		s.concatBuf = nil
	}
	if cap(w.grayObjects) <= 256 {
		clear(w.grayObjects[:cap(w.grayObjects)])
		s.walkStack = w.grayObjects
	} else {
		s.walkStack = nil
	}
	s.reachableBytes = w.reachableBytes
	s.usedBytes = w.reachableBytes
	s.closedThreadBytes = 0
}

// A heapWalker marks the reachable Lua objects and adds up their sizes.
type heapWalker struct {
	markEpoch         uint32
	modeMetafieldName Value   // the string "__mode"
	grayObjects       []Value // marked objects whose references have not been followed
	weakTables        []*Table
	reachableBytes    int
}

// gcMarkOf returns a pointer to the field in which a [heapWalker] marks v as
// reachable. It returns nil if v is not an object that can refer to other
// objects.
func gcMarkOf(v Value) *uint32 {
	switch v.Kind() {
	case KindTable:
		return &v.Table().gcMark
	case KindFunction:
		return &v.function().gcMark
	case KindUserdata:
		return &v.Userdata().gcMark
	case KindThread:
		return &v.thread().gcMark
	case kindUpvalueCell:
		return &v.asUpvalueCell().gcMark
	}
	return nil
}

func (w *heapWalker) markValue(v Value) {
	if s := v.asLuaString(); s != nil {
		if s.gcMark != w.markEpoch {
			s.gcMark = w.markEpoch
			w.reachableBytes += stringSize + s.retainedBytes
		}
	} else if mark := gcMarkOf(v); mark != nil && *mark != w.markEpoch {
		*mark = w.markEpoch
		w.grayObjects = append(w.grayObjects, v)
	}
}

func (w *heapWalker) markTable(t *Table) {
	if t != nil {
		w.markValue(t.Value())
	}
}

func (w *heapWalker) visitGrayObjects() {
	for len(w.grayObjects) > 0 {
		v := w.grayObjects[len(w.grayObjects)-1]
		w.grayObjects = w.grayObjects[:len(w.grayObjects)-1]
		switch v.Kind() {
		case KindTable:
			w.visitTable(v.Table())
		case KindFunction:
			w.visitFunction(v.function())
		case KindUserdata:
			w.reachableBytes += userdataSize + v.Userdata().DataBytes
			w.markTable(v.Userdata().Metatable)
		case KindThread:
			w.visitThread(v.thread())
		case kindUpvalueCell:
			w.reachableBytes += upvalueCellSize
			w.markValue(v.asUpvalueCell().captured)
		}
	}
}

func (w *heapWalker) visitTable(t *Table) {
	w.reachableBytes += tableSize + cap(t.array)*valueSize + hashPartBytes(cap(t.hashEntries))
	var weakKeys, weakValues bool
	if t.metatable != nil {
		w.markTable(t.metatable)
		if mode := t.metatable.Get(w.modeMetafieldName).asLuaString(); mode != nil && len(mode.text) < 16 {
			weakKeys = strings.Contains(mode.text, "k")
			weakValues = strings.Contains(mode.text, "v")
			w.weakTables = append(w.weakTables, t)
		}
	}
	follow := func(v Value, weak bool) {
		if !weak || gcMarkOf(v) == nil {
			w.markValue(v)
		}
	}
	for _, v := range t.array {
		follow(v, weakValues)
	}
	for i := range t.hashEntries {
		follow(t.hashEntries[i].key, weakKeys)
		follow(t.hashEntries[i].value, weakValues)
	}
}

func (w *heapWalker) visitFunction(f *function) {
	w.reachableBytes += functionSize + 8*len(f.upvalues)
	w.markTable(f.env)
	for _, c := range f.upvalues {
		w.markValue(c.value())
	}
	if f.proto == nil {
		w.reachableBytes += nativeFuncSize
		return
	}
	w.visitProto(f.proto)
}

// visitProto adds the size of the compiled function p and of its nested
// functions to the total of reachable memory. The recursion is limited, because
// the parser limits how deeply functions nest.
func (w *heapWalker) visitProto(p *funcProto) {
	if p.gcMark == w.markEpoch {
		return
	}
	p.gcMark = w.markEpoch
	w.reachableBytes += p.sizeBytes
	for _, v := range p.constants {
		w.markValue(v)
	}
	for _, child := range p.nestedFunctions {
		w.visitProto(child)
	}
}

func (w *heapWalker) visitThread(t *Thread) {
	w.reachableBytes += threadSize + len(t.stack)*valueSize + cap(t.frames)*frameSize +
		t.scratchBytes + t.retainedBytes
	end := min(t.usedStackSlots(), len(t.stack))
	for _, v := range t.stack[:end] {
		w.markValue(v)
	}
	// Leftovers would keep uncounted objects alive.
	clear(t.stack[end:])
	for i := range t.frames {
		w.markValue(t.frames[i].fn.value())
	}
	clear(t.frames[len(t.frames):cap(t.frames)])
}

func (w *heapWalker) clearWeakEntries() {
	unreachable := func(v Value) bool {
		mark := gcMarkOf(v)
		return mark != nil && *mark != w.markEpoch
	}
	for _, t := range w.weakTables {
		for i, v := range t.array {
			if unreachable(v) {
				t.array[i] = Value{}
			}
		}
		t.trimArray()
		for i := range t.hashEntries {
			if e := &t.hashEntries[i]; unreachable(e.key) {
				e.key = Value{}
				e.value = Value{}
			} else if unreachable(e.value) {
				e.value = Value{}
			}
		}
	}
}

// ChargeScratch counts n bytes of Go memory against the script's memory limit.
// A library function calls it for buffers that are not Lua values. The bytes
// stay counted until that function returns.
func (t *Thread) ChargeScratch(n int) {
	t.chargeAllocation(n)
	t.scratchBytes += n
}

// CountGoMemoryAgainstLimit counts n bytes of Go memory against the script's
// memory limit until the top-level Lua thread is closed with
// [State.CloseRootThread]. A negative n undoes an earlier call.
func (t *Thread) CountGoMemoryAgainstLimit(n int) {
	t.chargeAllocation(max(n, 0))
	t.rootThread.retainedBytes += n
}

// A stringBuilder builds the string result of a Lua library function and counts
// the buffer against the script's memory limit.
type stringBuilder struct {
	thread *Thread
	bytes  []byte
}

func (b *stringBuilder) write(text string) {
	if need := len(b.bytes) + len(text); need > cap(b.bytes) {
		size := max(need, 64, cap(b.bytes)+cap(b.bytes)/2)
		b.thread.ChargeScratch(size)
		b.thread.scratchBytes -= cap(b.bytes)
		b.bytes = append(make([]byte, 0, size), b.bytes...)
	}
	b.thread.CheckTime()
	b.bytes = append(b.bytes, text...)
}

// finish returns the built string as a Lua value. The builder must not be used
// afterwards.
func (b *stringBuilder) finish() Value {
	if len(b.bytes) < 256 {
		return b.thread.Bytes(b.bytes)
	}
	return newStringNoCopy(b.bytes)
}
