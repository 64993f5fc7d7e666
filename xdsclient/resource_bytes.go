package xdsclient

import (
	"bytes"
	"slices"

	"google.golang.org/protobuf/encoding/protowire"
)

// The listener for 10,000 services is 43 MB, of which a push changes a few
// kilobytes. Copying all of it would be the slowest part of processing the
// push, so unchanged fields stay in place and are shared between versions.

const (
	// largeResourceThresholdBytes is the size at or above which a message is
	// stored as separate fields in Resource.Fields.
	largeResourceThresholdBytes = 1 << 20
	// maxOldFieldsToSearch is the number of the previous version's fields that
	// reuseUnchangedFields searches for a match. If that many consecutive
	// fields were removed, the fields after them are treated as new.
	maxOldFieldsToSearch = 8
)

// Bytes returns the serialized message, which the caller must not modify. For a
// message that is stored in r.Fields, each call assembles a new copy.
func (r *Resource) Bytes() []byte {
	if r.Fields == nil {
		return r.Value
	}
	return bytes.Join(r.Fields, nil)
}

// Len returns the length of the serialized message in bytes.
func (r *Resource) Len() int {
	n := len(r.Value)
	for _, f := range r.Fields {
		n += len(f)
	}
	return n
}

// equalsBytes reports whether r's serialized message equals value.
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

// setValue stores a copy of the serialized message in r. For a large message,
// the fields that are unchanged from the accepted version in the given cache
// entry are shared instead of copied. The cache entry may be nil.
func (r *Resource) storeSerializedMessage(value []byte, cached *cacheEntry) {
	if len(value) >= largeResourceThresholdBytes {
		if cached != nil && cached.lastAcceptedResource != nil {
			r.storeSharingUnchangedFields(value, cached.lastAcceptedResource)
		}
		if r.Fields == nil {
			r.copyFields(value)
		}
	}
	if r.Fields == nil {
		r.Value = bytes.Clone(value)
	}
}

// A resourceBackingArray describes the single allocation that holds the copy of
// a large serialized xDS resource. The entire allocation stays in memory as
// long as any protobuf field in it is in use.
type largeResourceAllocation struct {
	sizeBytes                 int
	containsProtoFieldAtIndex []bool // whether Fields[i] is in the allocation
}

// copyFields copies the given serialized message into a single allocation,
// which uses the least memory. It sets r.Fields to one slice for each top-level
// protobuf field. It leaves r.Fields nil if the message is not valid protobuf.
func (r *Resource) copyFields(value []byte) {
	var out [][]byte
	if forEachField(bytes.Clone(value), func(_ protowire.Number, field, _ []byte) error {
		out = append(out, field[:len(field):len(field)])
		return nil
	}) == nil {
		r.Fields, r.fieldsAllocation = out, largeResourceAllocation{len(value), slices.Repeat([]bool{true}, len(out))}
	}
}

// reuseUnchangedFields stores the given serialized message in r.Fields, with
// one slice for each top-level protobuf field. A field that is also in the
// previous version of the resource shares that version's memory, and other
// fields are copied. The search for unchanged fields assumes that their order
// is mostly the same.
//
// It leaves r unchanged if the message is invalid. It also does so if sharing
// would keep the previous version's memory alive with at least half of it
// unused.
func (r *Resource) storeSharingUnchangedFields(value []byte, old *Resource) {
	out, in := make([][]byte, 0, len(old.Fields)+1), make([]bool, 0, len(old.Fields)+1)
	next, used := 0, 0
	err := forEachField(value, func(_ protowire.Number, field, _ []byte) error {
		ahead := old.Fields[next:min(next+maxOldFieldsToSearch, len(old.Fields))]
		k := slices.IndexFunc(ahead, func(o []byte) bool { return bytes.Equal(o, field) })
		if k < 0 {
			out, in = append(out, bytes.Clone(field)), append(in, false)
			return nil
		}
		next += k
		out, in = append(out, old.Fields[next]), append(in, old.fieldsAllocation.containsProtoFieldAtIndex[next])
		if old.fieldsAllocation.containsProtoFieldAtIndex[next] {
			used += len(field)
		}
		next++
		return nil
	})
	if err == nil && used > old.fieldsAllocation.sizeBytes/2 {
		r.Fields, r.fieldsAllocation = out, largeResourceAllocation{old.fieldsAllocation.sizeBytes, in}
	}
}
