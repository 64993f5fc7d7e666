package xdsclient

import (
	"bytes"
	"math/rand/v2"
	"slices"
	"testing"

	"google.golang.org/protobuf/encoding/protowire"
)

// randomField returns a serialized protobuf field whose payload is n
// pseudorandom bytes derived from seed.
func randomField(seed, n int) []byte {
	b := make([]byte, n)
	r := rand.New(rand.NewPCG(uint64(seed), 1))
	for i := range b {
		b[i] = byte(r.Uint32())
	}
	return protowire.AppendBytes(protowire.AppendTag(nil, 3, protowire.BytesType), b)
}

// TestLargeResourceSharesMemoryWithPreviousVersion verifies that a large
// message shares its unchanged fields with the previous version, and that no
// version is affected when the receive buffer is reused.
func TestLargeResourceSharesMemoryWithPreviousVersion(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	var parts [][]byte
	for i := range 800 {
		parts = append(parts, randomField(i, 1+i*7%5000))
	}
	var versions []*Resource
	var want [][]byte
	var last *cacheEntry
	receiveBuffer := make([]byte, 4<<20) // reused for every push
	for push := range 30 {
		if push > 0 { // insert, delete, replace or swap fields
			i, k := r.IntN(len(parts)), r.IntN(len(parts))
			switch push % 4 {
			case 0:
				parts = slices.Insert(parts, i, randomField(1000+push, 3000))
			case 1:
				parts = slices.Delete(parts, i, i+1)
			case 2:
				parts[i] = randomField(1000+push, 70_000)
			case 3:
				parts[i], parts[k] = parts[k], parts[i]
			}
		}
		message := bytes.Join(parts, nil)
		value := receiveBuffer[:copy(receiveBuffer, message)]
		res := &Resource{}
		res.storeSerializedMessage(value, last)
		clear(receiveBuffer)
		if got := len(res.Fields); got != len(parts) {
			t.Fatalf("push %d: len(res.Fields) = %v, want %v", push, got, len(parts))
		}
		if got := res.Value; got != nil {
			t.Fatalf("push %d: res.Value = %v, want nil", push, got)
		}
		if !res.equalsBytes(message) {
			t.Fatalf("push %d: res.equalsBytes(message) = false, want true", push)
		}
		if got := res.Len(); got != len(message) {
			t.Fatalf("push %d: res.Len() = %v, want %v", push, got, len(message))
		}
		if last != nil {
			copied := 0
			for _, f := range res.Fields {
				if !slices.ContainsFunc(last.accepted.Fields, func(o []byte) bool { return &o[0] == &f[0] }) {
					copied += len(f)
				}
			}
			// After a swap, the fields that follow the first one are misaligned
			// and are copied until the comparison finds a match again.
			if copied > 80_000 && push%4 != 3 {
				t.Errorf("push %d: copied %d bytes, want at most 80000", push, copied)
			}
		}
		versions = append(versions, res)
		want = append(want, message)
		last = &cacheEntry{accepted: res}
	}
	for i, v := range versions {
		if !bytes.Equal(v.Bytes(), want[i]) {
			t.Errorf("version %d differs from the received bytes", i)
		}
	}
	// If less than half of the original allocation is still in use, the whole
	// message is copied, which limits the wasted memory.
	rest := bytes.Join(append(slices.Clone(parts[:len(parts)*2/5]), randomField(9999, 2<<20)), nil)
	res := &Resource{}
	res.storeSerializedMessage(rest, last)
	if !res.equalsBytes(rest) {
		t.Error("the new version shares the old backing array or has other contents, want an exact copy")
	} else if &res.Fields[0][0] == &last.accepted.Fields[0][0] {
		t.Error("the new version shares the old backing array, want a copy")
	} else if res.backing.sizeBytes != len(rest) {
		t.Errorf("backing size = %d, want %d", res.backing.sizeBytes, len(rest))
	}
	if versions[0].equalsBytes(want[1]) {
		t.Error("versions[0].equalsBytes(want[1]) = true, want false")
	}
	if versions[0].equalsBytes(append([]byte{1}, want[0][1:]...)) {
		t.Error("versions[0].equalsBytes(append([]byte{1}, want[0][1:]...)) = true, want false")
	}
	if !versions[0].equalsBytes(want[0]) {
		t.Error("versions[0].equalsBytes(want[0]) = false, want true")
	}
}

// TestSmallOrInvalidResourcesAreStoredAsPlainCopy verifies that small values,
// and large ones that are not valid protobuf, are copied into Value unchanged.
// The handler needs to see an invalid value in order to reject it.
func TestSmallOrInvalidResourcesAreStoredAsPlainCopy(t *testing.T) {
	for _, value := range [][]byte{bytes.Repeat([]byte{0xff}, largeResourceThresholdBytes), randomField(1, 100), {}} {
		want := bytes.Clone(value)
		r := &Resource{}
		r.storeSerializedMessage(value, nil)
		clear(value)
		if got := r.Fields; got != nil {
			t.Errorf("Fields = %v, want nil", got)
		}
		if !bytes.Equal(r.Value, want) {
			t.Error("Value differs from the message")
		}
		if !r.equalsBytes(want) {
			t.Error("equalsBytes(want) = false, want true")
		}
		if got := r.Len(); got != len(want) {
			t.Errorf("Len() = %v, want %v", got, len(want))
		}
	}
}
