package authz

import (
	"reflect"
	"sync"
	"testing"
)

// TestPooledBuffersAreCleared verifies that pooled buffers keep only their
// capacity, so that a decision never sees data from an earlier request.
func TestPooledBuffersAreCleared(t *testing.T) {
	several := &Header{Name: "x-a", Pattern: Exact("b")}
	s := mustCompileSet(Deny, Policy{
		"p", []Clause{several, &Path{Exact("/a")}}, []Clause{&FilterStateIs{PeerPrincipal, Exact("x")}},
	})
	s.attributes = []indexedAttribute{
		{kind: attrPath}, {kind: attrHeader, name: "x-a"}, {kind: attrNamespace, name: PeerPrincipal},
	}
	e := s.newEvaluation(&Request{
		HTTP:        true,
		Path:        "/a",
		Headers:     fakeHeaders{"x-a": {"1", "2"}},
		FilterState: fakeFilterState{PeerPrincipal: "spiffe://td/ns/a/sa/b/ns/c"},
	})
	e.attributeCache = &attributeCache{attributes: s.attributes}
	for i := range s.attributes {
		if v := e.attributeCache.valuesOfAttribute(&e, uint8(i), possibleMatch); v.noneOneOrMany == noValue {
			t.Fatalf("attribute %d has no value, want one", i)
		}
	}
	var pool sync.Pool
	e.attributeCache.release(&pool)
	e.repeatedHeaders.release(&pool)
	for _, kept := range []any{e.attributeCache, e.repeatedHeaders} {
		v := reflect.ValueOf(kept).Elem()
		for i := range v.NumField() {
			name, f := v.Type().Field(i).Name, v.Field(i)
			if name == "attributes" { // belongs to the set, not the request
				continue
			}
			if f.Kind() == reflect.Slice {
				if f.Len() > 0 {
					t.Errorf("pooled %T.%s has %d elements, want 0", kept, name, f.Len())
				}
				f = f.Slice(0, f.Cap())
				if name == "joinedValues" { // bytes past the length are never read
					continue
				}
			}
			for k := range f.Len() {
				if !f.Index(k).IsZero() {
					t.Errorf("pooled %T.%s[%d] = %v, want it cleared", kept, name, k, f.Index(k))
				}
			}
		}
	}
}

// TestOversizedBuffersAreNotPooled verifies that buffers grown by an unusually
// large request are left to the garbage collector instead of being cleared for
// reuse.
func TestOversizedBuffersAreNotPooled(t *testing.T) {
	for _, capacity := range []int{maxPooledBufferCapacity, maxPooledBufferCapacity + 1} {
		var pool sync.Pool
		c, values, joined := &attributeCache{multiValueBuffer: make([]string, 1, capacity)},
			&repeatedHeaderCache{values: make([]string, 1, capacity)},
			&repeatedHeaderCache{joinedValues: make([]byte, 1, capacity)}
		c.release(&pool)
		values.release(&pool)
		joined.release(&pool)
		want := capacity == maxPooledBufferCapacity
		if kept := [3]bool{len(c.multiValueBuffer) == 0, len(values.values) == 0,
			len(joined.joinedValues) == 0}; kept != [3]bool{want, want, want} {
			t.Errorf("capacity %d: cache, lines and joined lines pooled = %v, want all %v", capacity, kept, want)
		}
	}
}
