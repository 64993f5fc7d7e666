package xdsclient

import (
	"bytes"
	"slices"

	"google.golang.org/protobuf/encoding/protowire"
)

// The listener of 10,000 services has 43 MB, of which a push changes a few kilobytes. To copy all of it into new memory each time takes
// longer than anything else about the push; so what has not changed stays where it is, and belongs to both versions.

const (
	// largeValue is the size from which on a message is kept by its fields.
	largeValueBytes = 1 << 20
	// lookAhead is how many fields may have gone at one place before what follows is taken for new.
	fieldLookahead = 8
)

// Bytes returns the serialised message, which must not be modified. That of a large one is put together at each call.
func (r *Resource) Bytes() []byte {
	if r.Fields == nil {
		return r.Value
	}
	return bytes.Join(r.Fields, nil)
}

// Len is the length of the serialised message.
func (r *Resource) Len() int {
	n := len(r.Value)
	for _, f := range r.Fields {
		n += len(f)
	}
	return n
}

// is tells whether the message is that value.
func (r *Resource) equalsBytes(value []byte) bool {
	if r.Fields == nil {
		return bytes.Equal(r.Value, value)
	}
	if r.Len() != len(value) {
		return false
	}
	for _, f := range r.Fields {
		if !bytes.Equal(f, value[:len(f)]) {
			return false
		}
		value = value[len(f):]
	}
	return true
}

// keep gives the resource its message: a copy of value, save for the fields that the version in force has as well.
func (r *Resource) setValue(value []byte, cached *cacheEntry) {
	if len(value) >= largeValueBytes {
		if cached != nil && cached.accepted != nil {
			r.shareFields(value, cached.accepted)
		}
		if r.Fields == nil {
			r.copyFields(value)
		}
	}
	if r.Fields == nil {
		r.Value = bytes.Clone(value)
	}
}

// block is the memory in which the fields of a message lie that was copied as a whole. All of it stays while one of them is in use.
type backingBlock struct {
	size       int
	holdsField []bool // for each of Fields, whether it is there
}

// copyFields copies a message as a whole, which takes the least memory. What is no message has no fields.
func (r *Resource) copyFields(value []byte) {
	var out [][]byte
	if forEachField(bytes.Clone(value), func(_ protowire.Number, field, _ []byte) error {
		out = append(out, field[:len(field):len(field)])
		return nil
	}) == nil {
		r.Fields, r.backing = out, backingBlock{len(value), slices.Repeat([]bool{true}, len(out))}
	}
}

// share takes the fields that are in old as well from there, where they mostly are in the same order, and copies each other one by itself.
// It does nothing if the message is not valid, or if more than half of old's block would be kept for nothing.
func (r *Resource) shareFields(value []byte, old *Resource) {
	out, in := make([][]byte, 0, len(old.Fields)+1), make([]bool, 0, len(old.Fields)+1)
	next, used := 0, 0
	err := forEachField(value, func(_ protowire.Number, field, _ []byte) error {
		ahead := old.Fields[next:min(next+fieldLookahead, len(old.Fields))]
		k := slices.IndexFunc(ahead, func(o []byte) bool { return bytes.Equal(o, field) })
		if k < 0 {
			out, in = append(out, bytes.Clone(field)), append(in, false)
			return nil
		}
		next += k
		out, in = append(out, old.Fields[next]), append(in, old.backing.holdsField[next])
		if old.backing.holdsField[next] {
			used += len(field)
		}
		next++
		return nil
	})
	if err == nil && used > old.backing.size/2 {
		r.Fields, r.backing = out, backingBlock{old.backing.size, in}
	}
}
