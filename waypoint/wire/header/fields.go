package header

// A Field is one header or trailer line. Name is lower-case, and ID is
// Lookup(Name).
type Field struct {
	Name        string
	Value       string
	WellKnownID ID
}

// hasName reports whether f has the given name. id must be Lookup(name).
func (f *Field) hasName(id ID, name string) bool {
	return f.WellKnownID == id && (id != Other || f.Name == name)
}

// IsConnectionSpecific reports whether f is a header that codecs never forward
// unchanged, because it applies to a single connection or duplicates
// Head.Authority. TE is forwarded only with the value "trailers" (RFC 9110,
// 7.6.1; RFC 9113, 8.2.2).
func (f *Field) IsConnectionSpecific() bool {
	const framing IDSet = 1<<Host | 1<<Connection | 1<<KeepAlive | 1<<ProxyConnection |
		1<<TransferEncoding | 1<<Upgrade
	return framing.Has(f.WellKnownID) || (f.WellKnownID == TE && f.Value != "trailers")
}

// Fields is an ordered list of headers. The zero value is empty and ready for
// use.
type Fields struct {
	list []Field
	// presentIDs contains the IDs that occur in list. The proxy looks up about
	// forty names in a request that typically has five of them, so most lookups
	// need not scan the list. It also holds the flag repeatedSinceJoin.
	presentIDs IDSet
}

// An IDSet is a set of well-known header names.
type IDSet uint64

// repeatedSinceJoin is set in Fields.presentIDs if a line has repeated an ID, which
// may be [Other], since the last call of [Fields.JoinRepeated]. It uses a bit that
// no ID has, because a separate field would enlarge every message.
const repeatedSinceJoin IDSet = 1 << 63

const _ = uint(63 - idCount) // fails to compile if IDs outnumber the other bits

// NewIDSet returns the set that contains ids.
func NewIDSet(ids ...ID) (s IDSet) {
	for _, id := range ids {
		s.add(id)
	}
	return s
}

// Has reports whether s contains id. The mask avoids a shift range check.
func (s IDSet) Has(id ID) bool { return s&(1<<(id&63)) != 0 }
func (s *IDSet) add(id ID)     { *s |= 1 << (id & 63) }
func (s *IDSet) remove(id ID)  { *s &^= 1 << (id & 63) }

// addLine records that a line with the given ID has been appended.
func (s *IDSet) addLine(id ID) {
	if s.Has(id) {
		*s |= repeatedSinceJoin
	}
	s.add(id)
}

// Reset clears f and keeps its memory for the next message. The old names and
// values can then be garbage collected.
func (f *Fields) Reset() {
	clear(f.list)
	f.list = f.list[:0]
	f.presentIDs = 0
}

// Len returns the number of header lines, including repeated names.
func (f *Fields) Len() int { return len(f.list) }

// At returns the i-th header line. The caller may change its value but not its
// name.
func (f *Fields) At(i int) *Field { return &f.list[i] }

// All returns the header lines in order. The slice belongs to f and is valid
// until f is modified. The caller may change values but not names.
func (f *Fields) All() []Field { return f.list }

// Lines calls yield for each header line in order, until yield returns false.
func (f *Fields) Lines(yield func(name, value string) bool) {
	for i := range f.list {
		if !yield(f.list[i].Name, f.list[i].Value) {
			return
		}
	}
}

// Append adds a header at the end of f. name must be lower-case.
func (f *Fields) Append(name, value string) {
	id := Lookup(name)
	f.presentIDs.addLine(id)
	f.list = append(f.list, Field{Name: name, Value: value, WellKnownID: id})
}

// AppendByID adds a well-known header at the end of f.
func (f *Fields) AppendByID(id ID, value string) {
	f.presentIDs.addLine(id)
	f.list = append(f.list, Field{Name: namesByID[id], Value: value, WellKnownID: id})
}

// Value returns the first value of a well-known header, or "" if it is absent.
func (f *Fields) Value(id ID) string {
	if !f.presentIDs.Has(id) {
		return ""
	}
	for i := range f.list {
		if f.list[i].WellKnownID == id {
			return f.list[i].Value
		}
	}
	return ""
}

// LookupFirst is like [Fields.Value], but also reports whether the header is
// present, because a value may be empty.
func (f *Fields) LookupFirst(id ID) (value string, ok bool) {
	return f.Value(id), f.presentIDs.Has(id)
}

// Has reports whether f contains the well-known header id.
func (f *Fields) Has(id ID) bool { return f.presentIDs.Has(id) }

// HasAny reports whether f contains at least one of the well-known headers in
// the given set.
func (f *Fields) HasAny(names IDSet) bool { return f.presentIDs&names != 0 }

// Take removes all values of a well-known header and returns the first, or ""
// if the header is absent.
func (f *Fields) Take(id ID) string {
	v := f.Value(id)
	f.Del(id)
	return v
}

// Count returns the number of lines that f has for a well-known header.
func (f *Fields) Count(id ID) int {
	if !f.presentIDs.Has(id) {
		return 0
	}
	n := 0
	for i := range f.list {
		if f.list[i].WellKnownID == id {
			n++
		}
	}
	return n
}

// NthValue returns the i-th value (counting from 0) of the named header. name
// must be lower-case.
func (f *Fields) NthValue(name string, i int) (value string, ok bool) {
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

// Joined returns all values of the named header, joined by commas. name must be
// lower-case.
func (f *Fields) Joined(name string) (value string, ok bool) {
	id := Lookup(name)
	if !f.presentIDs.Has(id) {
		return "", false
	}
	for k := range f.list {
		e := &f.list[k]
		switch {
		case !e.hasName(id, name):
			continue
		case ok:
			value += "," + e.Value
		default:
			value = e.Value
			ok = true
		}
	}
	return value, ok
}

// Get returns the first value of the named header. name must be lower-case.
func (f *Fields) Get(name string) (value string, ok bool) { return f.NthValue(name, 0) }

// Set makes value the only value of a well-known header. It overwrites the
// first existing line in place and removes the rest. If the header is absent,
// Set appends it.
func (f *Fields) Set(id ID, value string) { f.set(id, namesByID[id], value) }

// SetByName is like [Fields.Set], but accepts any lower-case name.
func (f *Fields) SetByName(name, value string) { f.set(Lookup(name), name, value) }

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
	f.list = append(f.list, Field{Name: name, Value: value, WellKnownID: id})
}

// Del removes all values of a well-known header.
func (f *Fields) Del(id ID) {
	if !f.presentIDs.Has(id) {
		return
	}
	f.presentIDs.remove(id)
	for i := range f.list {
		if f.list[i].WellKnownID == id {
			f.deleteFrom(i, func(e *Field) bool { return e.WellKnownID == id })
			return
		}
	}
}

// DelByName removes all values of the named header. name must be lower-case.
func (f *Fields) DelByName(name string) {
	if id := Lookup(name); id != Other {
		f.Del(id)
		return
	}
	f.deleteFrom(0, func(e *Field) bool { return e.Name == name })
}

// DelFunc removes the header lines for which drop returns true.
func (f *Fields) DelFunc(drop func(*Field) bool) {
	f.deleteFrom(0, drop)
	f.presentIDs &= repeatedSinceJoin
	for i := range f.list {
		f.presentIDs.add(f.list[i].WellKnownID)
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

// CopyFrom replaces the contents of f with a copy of src, reusing the memory of
// f.
func (f *Fields) CopyFrom(src *Fields) {
	f.list = append(f.list[:0], src.list...)
	f.presentIDs = src.presentIDs
}

// Clone returns a copy of f that has no spare capacity.
func (f *Fields) Clone() Fields {
	if len(f.list) == 0 {
		return Fields{}
	}
	c := *f
	c.list = append(make([]Field, 0, len(f.list)), f.list...)
	return c
}
