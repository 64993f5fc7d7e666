package vm

import (
	"hash/maphash"
	"math"
	"unsafe"
)

// Value is a Lua value. The zero Value is nil.
//
// For a number, objectPtr points to sentinelForNumberValues and bits holds the
// bits of the float64. For any other value, bits holds the [Kind] and objectPtr
// points to the object, if there is one. Unlike an interface, this layout
// stores a number without allocating.
type Value struct {
	objectPtr unsafe.Pointer
	bits      uint64
}

// sentinelForNumberValues marks a [Value] as a number: the Value's object
// pointer is set to this variable's address. The variable itself is never read
// or written.
var sentinelForNumberValues byte

// Kind is the type of a Value.
type Kind uint8

// These are the kinds of Lua values. The two Boolean values are separate kinds.
const (
	KindNil Kind = iota
	KindFalse
	KindTrue
	KindNumber
	KindString
	KindTable
	KindFunction
	KindUserdata
	KindThread
	kindUpvalueCell // a captured local variable; scripts never see one
)

// String returns the name that Lua's type function uses.
func (k Kind) String() string {
	return [...]string{
		"nil", "boolean", "boolean", "number", "string", "table", "function", "userdata", "thread", "cell",
	}[k]
}

// NumberValue returns n as a Value.
func NumberValue(n float64) Value {
	return Value{unsafe.Pointer(&sentinelForNumberValues), math.Float64bits(n)}
}

// Int returns n as a Value.
func Int(n int) Value { return NumberValue(float64(n)) }

// Bool returns b as a Value.
func Bool(b bool) Value {
	if b {
		return Value{bits: uint64(KindTrue)}
	}
	return Value{bits: uint64(KindFalse)}
}

// Kind returns the type of v.
func (v Value) Kind() Kind {
	if v.isNumber() {
		return KindNumber
	}
	return Kind(v.bits)
}

// IsNil reports whether v is nil.
func (v Value) IsNil() bool { return v == Value{} }

// Truthy reports whether v is neither nil nor false.
func (v Value) Truthy() bool { return v.objectPtr != nil || v.bits == uint64(KindTrue) }

func (v Value) isNumber() bool { return v.objectPtr == unsafe.Pointer(&sentinelForNumberValues) }
func (v Value) float() float64 { return math.Float64frombits(v.bits) }

// pointerAs returns the object pointer of v if v has kind k, and nil otherwise.
// Every conversion of that pointer to a concrete type goes through this check.
func (v Value) pointerAs(k Kind) unsafe.Pointer {
	if v.bits != uint64(k) || v.isNumber() {
		return nil
	}
	return v.objectPtr
}

// Table returns v as a table, or nil if it is not one.
func (v Value) Table() *Table { return (*Table)(v.pointerAs(KindTable)) }

// Userdata returns v as a userdata object, or nil if it is not one.
func (v Value) Userdata() *Userdata { return (*Userdata)(v.pointerAs(KindUserdata)) }

func (v Value) asLuaString() *luaString { return (*luaString)(v.pointerAs(KindString)) }
func (v Value) function() *function {
	return (*function)(v.pointerAs(KindFunction))
}
func (v Value) thread() *Thread { return (*Thread)(v.pointerAs(KindThread)) }
func (v Value) asUpvalueCell() *upvalueCell {
	return (*upvalueCell)(v.pointerAs(kindUpvalueCell))
}

// Value returns t as a Value.
func (t *Table) Value() Value { return Value{unsafe.Pointer(t), uint64(KindTable)} }

// AsLuaValue returns u as a Value.
func (u *Userdata) AsLuaValue() Value { return Value{unsafe.Pointer(u), uint64(KindUserdata)} }

func (s *luaString) value() Value   { return Value{unsafe.Pointer(s), uint64(KindString)} }
func (f *function) value() Value    { return Value{unsafe.Pointer(f), uint64(KindFunction)} }
func (t *Thread) asLuaValue() Value { return Value{unsafe.Pointer(t), uint64(KindThread)} }
func (c *upvalueCell) value() Value { return Value{unsafe.Pointer(c), uint64(kindUpvalueCell)} }

// CoerceToString returns v if it is a string, or formats v as Lua does if it is
// a number. It returns false for any other value.
func (v Value) CoerceToString() (string, bool) {
	if s := v.asLuaString(); s != nil {
		return s.text, true
	}
	if v.isNumber() {
		return formatNumber(v.float()), true
	}
	return "", false
}

// Float returns v if it is a number, or parses v if it is a numeric string. It
// returns false for any other value.
func (v Value) Float() (float64, bool) {
	if v.isNumber() {
		return v.float(), true
	}
	if s := v.asLuaString(); s != nil {
		return parseNumber(s.text)
	}
	return 0, false
}

// rawEqual reports whether a and b are equal, ignoring metamethods.
func rawEqual(a, b Value) bool {
	if a.isNumber() {
		return b.isNumber() && a.float() == b.float()
	}
	if a == b {
		return true
	}
	x, y := a.asLuaString(), b.asLuaString()
	return x != nil && y != nil && x.text == y.text
}

// A luaString is a Lua string. Strings are not interned.
type luaString struct {
	text          string
	retainedBytes int    // the bytes that text keeps alive
	hash          uint32 // 0 until it is needed
	gcMark        uint32
}

// hashSeed is random so that clients cannot choose colliding table keys.
var hashSeed = maphash.MakeSeed()

func hashString(text string) uint32 { return uint32(maphash.String(hashSeed, text)) | 1<<31 }

func (s *luaString) cachedHash() uint32 {
	if s.hash == 0 {
		s.hash = hashString(s.text)
	}
	return s.hash
}

// An inlineShortString stores a short string and its bytes in a single
// allocation.
type inlineShortString struct {
	luaString
	bytes [16]byte
}

// String returns a Lua string with a copy of text. Without the copy, a
// substring could keep a larger Go string alive that the script's memory limit
// does not account for.
func (s *State) String(text string) Value {
	switch {
	case len(text) == 1:
		c := &s.oneByteStrings[text[0]]
		if *c == nil {
			*c = s.newShortString(text)
		}
		return (*c).value()
	case len(text) <= len(inlineShortString{}.bytes):
		return s.newShortString(text).value()
	}
	b := s.allocBytes(len(text))
	copy(b, text)
	return newStringNoCopy(b)
}

// Bytes returns a Lua string with a copy of b.
func (s *State) Bytes(b []byte) Value { return s.String(unsafeString(b)) }

func (s *State) newShortString(text string) *luaString {
	s.chargeAllocation(stringSize + len(inlineShortString{}.bytes))
	o := &inlineShortString{}
	o.text = unsafeString(o.bytes[:copy(o.bytes[:], text)])
	o.retainedBytes = len(o.bytes)
	return &o.luaString
}

// allocBytes allocates a buffer for a string of n bytes and counts it against
// the script's memory limit.
func (s *State) allocBytes(n int) []byte {
	s.chargeAllocation(stringSize + n)
	return make([]byte, n)
}

// newStringNoCopy turns b into a Lua string without copying it. The caller must
// already have counted b against the script's memory limit, and must not change
// its first len(b) bytes afterwards.
func newStringNoCopy(b []byte) Value {
	return (&luaString{text: unsafeString(b), retainedBytes: cap(b)}).value()
}

// unsafeString returns b as a string without copying it.
func unsafeString(b []byte) string { return unsafe.String(unsafe.SliceData(b), len(b)) }

// A NativeFunc is a Lua function written in Go. It reads its arguments from t,
// pushes its results and returns their number.
type NativeFunc func(t *Thread) int

// A function is a Lua closure or a NativeFunc.
type function struct {
	proto    *funcProto // nil for a NativeFunc
	native   NativeFunc
	upvalues []*upvalueCell
	env      *Table
	gcMark   uint32
}

// An upvalueCell holds a local variable that a closure has captured.
type upvalueCell struct {
	captured Value
	gcMark   uint32
}

// NewFunction wraps the Go function f as a Lua function. If f is a closure that
// refers to Lua values, the caller must list them as additional arguments, so
// that they keep counting against the script's memory limit.
func (s *State) NewFunction(f NativeFunc, keep ...Value) Value {
	s.chargeAllocation(functionSize + nativeFuncSize + len(keep)*(8+upvalueCellSize))
	fn := &function{native: f, env: s.globals}
	for _, v := range keep {
		fn.upvalues = append(fn.upvalues, &upvalueCell{captured: v})
	}
	return fn.value()
}

// A Userdata is a Lua object that wraps an arbitrary Go value.
type Userdata struct {
	Data      any
	Metatable *Table
	// DataBytes is the memory that Data keeps alive, in bytes.
	DataBytes int
	gcMark    uint32
}

// NewUserdata returns a userdata object that wraps data. size is the number of
// bytes that data keeps alive.
func (s *State) NewUserdata(data any, meta *Table, size int) *Userdata {
	s.chargeAllocation(userdataSize + size)
	return &Userdata{Data: data, Metatable: meta, DataBytes: size}
}
