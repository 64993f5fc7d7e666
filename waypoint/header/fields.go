package header

// Field is one line of a head or of trailers. Name is lower-case; ID is Lookup(Name).
type Field struct {
	Name  string
	Value string
	ID    ID
}

// is tells whether a line has the name, whose ID is given.
func (f *Field) hasName(id ID, name string) bool {
	return f.ID == id && (id != Other || f.Name == name)
}

// Framing tells whether a line is one that codecs never write as it is, since it is about one connection or says what Head.Authority does. Of TE only
// "trailers" passes (RFC 9110, 7.6.1; RFC 9113, 8.2.2).
func (f *Field) IsConnectionSpecific() bool {
	const framing IDSet = 1<<Host | 1<<Connection | 1<<KeepAlive | 1<<ProxyConnection | 1<<TransferEncoding | 1<<Upgrade
	return framing.Has(f.ID) || f.ID == TE && f.Value != "trailers"
}

// Fields is an ordered list of fields. The zero value is empty and ready for use.
type Fields struct {
	list []Field
	// some has the bits of the well-known names that the list has. A request is asked for some forty names and has five: most
	// questions end here.
	presentIDs IDSet
}

// Set is a set of well-known names.
type IDSet uint64

const _ = uint(64 - idCount) // no more names than bits

// SetOf makes a set.
func NewIDSet(ids ...ID) (s IDSet) {
	for _, id := range ids {
		s.add(id)
	}
	return s
}

// Has tells whether a name is in the set.
func (s IDSet) Has(id ID) bool { return s&(1<<(id&63)) != 0 } // the mask tells the compiler what we know
func (s *IDSet) add(id ID)     { *s |= 1 << (id & 63) }
func (s *IDSet) remove(id ID)  { *s &^= 1 << (id & 63) }

// Reset empties f and keeps its memory for the next message. What was put in is released to the collector.
func (f *Fields) Reset() {
	clear(f.list)
	f.list, f.presentIDs = f.list[:0], 0
}

// Len is the number of lines, repetitions included.
func (f *Fields) Len() int { return len(f.list) }

// At returns line i. Its value may be changed, its name may not.
func (f *Fields) At(i int) *Field { return &f.list[i] }

// All returns the lines in order. The slice is f's own: it is valid until f is changed, and as with At only values may be.
func (f *Fields) All() []Field { return f.list }

// Lines calls yield with each line in order, until yield returns false.
func (f *Fields) Lines(yield func(name, value string) bool) {
	for i := range f.list {
		if !yield(f.list[i].Name, f.list[i].Value) {
			return
		}
	}
}

// Append adds a line at the end. name must be lower-case.
func (f *Fields) Append(name, value string) {
	id := Lookup(name)
	f.presentIDs.add(id)
	f.list = append(f.list, Field{Name: name, Value: value, ID: id})
}

// AppendID adds a line whose name is well known.
func (f *Fields) AppendID(id ID, value string) {
	f.presentIDs.add(id)
	f.list = append(f.list, Field{Name: namesByID[id], Value: value, ID: id})
}

// Value returns the value of the first line of a well-known name, "" if there is none.
func (f *Fields) Value(id ID) string {
	if !f.presentIDs.Has(id) {
		return ""
	}
	for i := range f.list {
		if f.list[i].ID == id {
			return f.list[i].Value
		}
	}
	return ""
}

// First is Value, and whether the name is there: a value may be empty.
func (f *Fields) First(id ID) (value string, ok bool) { return f.Value(id), f.presentIDs.Has(id) }

// Has tells whether a line of a well-known name is there.
func (f *Fields) Has(id ID) bool { return f.presentIDs.Has(id) }

// HasAny tells whether a line of any of the names is there.
func (f *Fields) HasAny(names IDSet) bool { return f.presentIDs&names != 0 }

// Take removes every line of a well-known name, and returns the value of the first; "" if there is none.
func (f *Fields) Take(id ID) string {
	v := f.Value(id)
	f.Del(id)
	return v
}

// Count is the number of lines of a well-known name.
func (f *Fields) Count(id ID) int {
	if !f.presentIDs.Has(id) {
		return 0
	}
	n := 0
	for i := range f.list {
		if f.list[i].ID == id {
			n++
		}
	}
	return n
}

// Nth returns the value of line i (from 0) among the lines called name (lower-case).
func (f *Fields) Nth(name string, i int) (value string, ok bool) {
	id := Lookup(name)
	if !f.presentIDs.Has(id) {
		return "", false
	}
	for k := range f.list {
		e := &f.list[k]
		if !e.hasName(id, name) {
			continue
		}
		if i == 0 {
			return e.Value, true
		}
		i--
	}
	return "", false
}

// Joined returns the values of all lines called name (lower-case), joined by commas.
func (f *Fields) Joined(name string) (value string, ok bool) {
	id := Lookup(name)
	if !f.presentIDs.Has(id) {
		return "", false
	}
	for k := range f.list {
		switch e := &f.list[k]; {
		case !e.hasName(id, name):
		case ok:
			value += "," + e.Value
		default:
			value, ok = e.Value, true
		}
	}
	return value, ok
}

// Get returns the first value of name (lower-case).
func (f *Fields) Get(name string) (value string, ok bool) { return f.Nth(name, 0) }

// Set makes value the only value of a well-known name: the first line is overwritten in place, others are removed; without a
// line, one is added at the end.
func (f *Fields) Set(id ID, value string) { f.set(id, namesByID[id], value) }

// SetName is [Fields.Set] for any lower-case name.
func (f *Fields) SetName(name, value string) { f.set(Lookup(name), name, value) }

func (f *Fields) set(id ID, name, value string) {
	if f.presentIDs.Has(id) {
		for i := range f.list {
			if f.list[i].hasName(id, name) {
				f.list[i].Value = value
				f.deleteFrom(i+1, func(e *Field) bool { return e.hasName(id, name) })
				return
			}
		}
	}
	f.presentIDs.add(id)
	f.list = append(f.list, Field{Name: name, Value: value, ID: id})
}

// Del removes every line of a well-known name.
func (f *Fields) Del(id ID) {
	if !f.presentIDs.Has(id) {
		return
	}
	f.presentIDs.remove(id)
	for i := range f.list {
		if f.list[i].ID == id {
			f.deleteFrom(i, func(e *Field) bool { return e.ID == id })
			return
		}
	}
}

// DelName removes every line of a lower-case name.
func (f *Fields) DelName(name string) {
	if id := Lookup(name); id != Other {
		f.Del(id)
		return
	}
	f.deleteFrom(0, func(e *Field) bool { return e.Name == name })
}

// DelFunc removes the lines for which drop says so.
func (f *Fields) DelFunc(drop func(*Field) bool) {
	f.deleteFrom(0, drop)
	f.presentIDs = 0
	for i := range f.list {
		f.presentIDs.add(f.list[i].ID)
	}
}

func (f *Fields) deleteFrom(i int, drop func(*Field) bool) {
	w := i
	for ; i < len(f.list); i++ {
		if !drop(&f.list[i]) {
			f.list[w] = f.list[i]
			w++
		}
	}
	clear(f.list[w:])
	f.list = f.list[:w]
}

// CopyFrom makes f hold what src holds, in f's own list.
func (f *Fields) CopyFrom(src *Fields) {
	f.list, f.presentIDs = append(f.list[:0], src.list...), src.presentIDs
}

// Clone returns a copy with no more memory than its lines take.
func (f *Fields) Clone() Fields {
	if len(f.list) == 0 {
		return Fields{}
	}
	c := *f
	c.list = append(make([]Field, 0, len(f.list)), f.list...)
	return c
}
