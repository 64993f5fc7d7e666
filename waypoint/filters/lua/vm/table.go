package vm

import (
	"hash/maphash"
	"math/bits"
)

// Table is a Lua table. It has an array part and a hash part.
//
// The values for the keys 1 to len(array) are stored in array, whose last
// element is never nil. All other keys are stored in hashEntries, in insertion
// order. The key len(array)+1 never has a value, so len(array) is always a
// valid result for Lua's length operator.
type Table struct {
	array []Value
	// hashEntries keeps the key of a removed value until the next rehash, so
	// that a traversal can continue from it.
	hashEntries []tableEntry
	// hashIndex is an open-addressing hash table whose elements are positions
	// in hashEntries, plus one. It is nil if hashEntries is short enough for a linear
	// search.
	hashIndex       []int32
	metatable       *Table
	numericKeyCount int32
	gcMark          uint32
}

type tableEntry struct {
	key, value Value
	hash       uint32
}

// maxLinearSearchEntries is the largest number of entries that are searched
// without an index.
const maxLinearSearchEntries = 8

// NewTable returns an empty table with capacity for the given number of array
// elements and other entries.
func (s *State) NewTable(array, entries int) *Table {
	s.chargeAllocation(tableSize + array*valueSize + hashPartBytes(entries))
	t := &Table{}
	if array > 0 {
		t.array = make([]Value, 0, array)
	}
	if entries > 0 {
		t.rehash(entries)
	}
	return t
}

func hashIndexLen(entries int) int {
	if entries <= maxLinearSearchEntries {
		return 0
	}
	return 1 << bits.Len(uint(entries+entries/2))
}

func hashPartBytes(entries int) int { return entries*tableEntrySize + 4*hashIndexLen(entries) }

func hashOf(key Value) uint32 {
	if s := key.asLuaString(); s != nil {
		return s.cachedHash()
	}
	if key.isNumber() && key.float() == 0 {
		return 0 // 0 and -0 are the same key.
	}
	return uint32(maphash.Comparable(hashSeed, key.bits^uint64(uintptr(key.objectPtr))))
}

// findEntry returns the index of key in t.hashEntries, or -1 if the key is not
// there.
func (t *Table) findEntry(key Value, hash uint32) int {
	if t.hashIndex == nil {
		for i := range t.hashEntries {
			if e := &t.hashEntries[i]; e.hash == hash && rawEqual(e.key, key) {
				return i
			}
		}
		return -1
	}
	mask := uint32(len(t.hashIndex) - 1)
	for slot := hash & mask; t.hashIndex[slot] != 0; slot = (slot + 1) & mask {
		i := int(t.hashIndex[slot] - 1)
		if e := &t.hashEntries[i]; e.hash == hash && rawEqual(e.key, key) {
			return i
		}
	}
	return -1
}

// arrayIndex returns the zero-based array position that key refers to. It
// returns false if key is not an index into an array of the given length.
func arrayIndex(key Value, length int) (int, bool) {
	i := int(key.float())
	return i - 1, key.isNumber() && float64(i) == key.float() && uint(i-1) < uint(length)
}

// Len returns the result of the length operator, without metamethods.
func (t *Table) Len() int { return len(t.array) }

// Get returns the value of key, without metamethods.
func (t *Table) Get(key Value) Value {
	if i, ok := arrayIndex(key, len(t.array)); ok {
		return t.array[i]
	}
	if len(t.hashEntries) > 0 {
		if i := t.findEntry(key, hashOf(key)); i >= 0 {
			return t.hashEntries[i].value
		}
	}
	return Value{}
}

// Field returns the value of a string key, without metamethods.
func (t *Table) Field(name string) Value { return t.Get((&luaString{text: name}).value()) }

// NextTableEntry returns the entry that follows key in a traversal, which
// starts with the key nil. At the end it returns a nil key. It raises an error
// if key is not in the table.
func (t *Thread) NextTableEntry(table *Table, key Value) (next, value Value) {
	position := 0 // counts through array and then through entries
	if i, ok := arrayIndex(key, len(table.array)); ok {
		position = i + 1
	} else if !key.IsNil() {
		i := table.findEntry(key, hashOf(key))
		// The array shrinks when a traversal removes its last element.
		if _, trimmed := arrayIndex(key, cap(table.array)); i < 0 && !trimmed {
			t.Errorf("invalid key to 'next'")
		}
		position = len(table.array) + i + 1
	}
	for ; position < len(table.array); position++ {
		if v := table.array[position]; !v.IsNil() {
			return Int(position + 1), v
		}
	}
	for i := position - len(table.array); i < len(table.hashEntries); i++ {
		if e := &table.hashEntries[i]; !e.value.IsNil() {
			return e.key, e.value
		}
	}
	return Value{}, Value{}
}

// SetField sets the value of a string key, without metamethods.
func (s *State) SetField(t *Table, name string, v Value) { s.RawSet(t, s.String(name), v) }

// Append stores v after the last array element of t.
func (s *State) Append(t *Table, v Value) { s.RawSet(t, Int(len(t.array)+1), v) }

// RawSet sets the value of key, without metamethods. The key must not be nil or
// NaN.
func (s *State) RawSet(t *Table, key, v Value) {
	// Growing can move keys between the two parts, and counting the memory can
	// clear weak entries, so the search starts again afterwards.
	for {
		i, ok := arrayIndex(key, len(t.array)+1)
		switch {
		case ok && i < len(t.array):
			t.array[i] = v
			t.trimArray()
			return
		case ok && v.IsNil():
			return
		case ok && i == cap(t.array):
			s.growArray(t)
			continue
		case ok:
			t.array = append(t.array, v)
			if t.numericKeyCount > 0 {
				t.removeNumericKey(key)
				s.moveEntriesToArrayPart(t)
			}
			return
		}
		hash := hashOf(key)
		switch i := t.findEntry(key, hash); {
		case i >= 0:
			t.hashEntries[i].value = v
		case v.IsNil():
		case len(t.hashEntries) == cap(t.hashEntries):
			s.growHashPart(t, 1)
			continue
		default:
			t.insert(tableEntry{key, v, hash})
		}
		return
	}
}

// setTableLiteralItem sets t[i] = v for a positional item of a Lua table
// literal such as {1, nil, 3}. Unlike an ordinary assignment, it keeps earlier
// nil items in the table's array part. The length of that example is therefore
// 3, as in LuaJIT.
func (s *State) setTableLiteralItem(t *Table, i int, v Value) {
	if i > len(t.array) && i <= cap(t.array) && t.numericKeyCount == 0 && !v.IsNil() {
		t.array = t.array[:i]
	}
	s.RawSet(t, Int(i), v)
}

// setTableLiteralItems stores values as consecutive array elements of t while a
// Lua table constructor is evaluated. first is the index of the first element.
func (s *State) setTableLiteralItems(t *Table, first int, values []Value) {
	if n := first - 1 + len(values); n > cap(t.array) {
		s.resizeArray(t, n)
	}
	for i, v := range values {
		s.setTableLiteralItem(t, first+i, v)
	}
}

// trimArray removes trailing nils from the array.
func (t *Table) trimArray() {
	n := len(t.array)
	for n > 0 && t.array[n-1].IsNil() {
		n--
	}
	t.array = t.array[:n]
}

// removeNumericKey deletes a numeric key from the hash part of the table and
// returns its value. Unlike assigning nil, it does not keep the key for
// traversals that are in progress.
func (t *Table) removeNumericKey(key Value) Value {
	i := t.findEntry(key, hashOf(key))
	if i < 0 {
		return Value{}
	}
	v := t.hashEntries[i].value
	t.hashEntries[i].key = Value{}
	t.hashEntries[i].value = Value{}
	t.numericKeyCount--
	return v
}

// moveEntriesToArrayPart extends the array part of the Lua table t with entries
// from its hash part. If the array has length n, it moves the keys n+1, n+2 and
// so on, until one is missing.
//
// It checks the memory limit only after moving the entries. Exceeding the limit
// aborts the script, and the table must be consistent at that point.
func (s *State) moveEntriesToArrayPart(t *Table) {
	capacity := cap(t.array)
	for key := Int(len(t.array) + 1); !t.Get(key).IsNil(); key = Int(len(t.array) + 1) {
		t.array = append(t.array, t.removeNumericKey(key))
	}
	if cap(t.array) > capacity {
		s.chargeAllocation(cap(t.array) * valueSize)
	}
}

// growArray adds capacity for one more element to the array part of t. If the
// array is mostly nil, as in a queue that is consumed from the front, its
// elements move to the hash part instead.
func (s *State) growArray(t *Table) {
	used := 0
	for _, v := range t.array {
		if !v.IsNil() {
			used++
		}
	}
	if len(t.array) < 64 || used > len(t.array)/4 {
		s.resizeArray(t, max(2*len(t.array), 4))
		return
	}
	s.growHashPart(t, used)
	old := t.array
	t.array = nil
	for i, v := range old {
		if key := Int(i + 1); !v.IsNil() {
			t.insert(tableEntry{key, v, hashOf(key)})
		}
	}
	s.moveEntriesToArrayPart(t)
}

func (s *State) resizeArray(t *Table, capacity int) {
	s.chargeAllocation(capacity * valueSize)
	t.array = append(make([]Value, 0, capacity), t.array...)
}

// growHashPart drops removed keys and makes room for at least n more entries.
func (s *State) growHashPart(t *Table, n int) {
	used := 0
	for i := range t.hashEntries {
		if !t.hashEntries[i].value.IsNil() {
			used++
		}
	}
	capacity := max(2*used, used+n, 4)
	s.chargeAllocation(hashPartBytes(capacity))
	t.rehash(capacity)
}

func (t *Table) rehash(capacity int) {
	old := t.hashEntries
	t.hashEntries = make([]tableEntry, 0, capacity)
	t.hashIndex = nil
	t.numericKeyCount = 0
	if n := hashIndexLen(capacity); n > 0 {
		t.hashIndex = make([]int32, n)
	}
	for _, e := range old {
		if !e.value.IsNil() {
			t.insert(e)
		}
	}
}

// insert adds a key that is not in the table. There must be capacity for it.
func (t *Table) insert(e tableEntry) {
	t.hashEntries = append(t.hashEntries, e)
	if e.key.isNumber() {
		t.numericKeyCount++
	}
	if t.hashIndex != nil {
		mask := uint32(len(t.hashIndex) - 1)
		slot := e.hash & mask
		for t.hashIndex[slot] != 0 {
			slot = (slot + 1) & mask
		}
		t.hashIndex[slot] = int32(len(t.hashEntries))
	}
}
