package xdsclient

import (
	"bytes"
	"fmt"
	"runtime"
	"slices"
	"testing"

	listenerv3 "github.com/envoyproxy/go-control-plane/envoy/config/listener/v3"
	discoveryv3 "github.com/envoyproxy/go-control-plane/envoy/service/discovery/v3"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/proto"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/adstest"
)

// TestFramePoolBuffersDoNotOverlap verifies that buffers of any size that are
// in use at the same time do not overlap, and that the next message reuses the
// same memory.
func TestFramePoolBuffersDoNotOverlap(t *testing.T) {
	f := newFramePool()
	for round := range 3 {
		var parts []*[]byte
		for i := range 12000 {
			n := fullDataFrameSize
			if i%7 == 0 {
				n = 1 + i
			}
			p := f.Get(n)
			if len(*p) != n {
				t.Fatalf("Get(%d) returned %d bytes, want %v", n, len(*p), n)
			}
			(*p)[0] = byte(i)
			(*p)[n-1] = byte(i)
			parts = append(parts, p)
		}
		if n := len(f.offHeapBlocks.blocks); n > 170/(blockBytesBeforeSwitching>>20)+1 {
			t.Fatalf("round %d: %d blocks for 170 MB, want at most %v", round, n, 170/(blockBytesBeforeSwitching>>20)+1)
		}
		f.releaseIdleBlocks() // all buffers are still in use
		for i, p := range parts {
			if (*p)[0] != byte(i) || (*p)[len(*p)-1] != byte(i) {
				t.Fatalf("round %d: part %d was overwritten", round, i)
			}
			f.Put(p)
		}
	}
	f.releaseIdleBlocks()
	if len(f.offHeapBlocks.blocks) > 0 {
		t.Error("an idle pool holds blocks, want none")
	}
	if p := f.Get(largeBlockSize + 1); len(*p) != largeBlockSize+1 {
		t.Errorf("Get() of more than a block returned %v bytes, want %v", len(*p), largeBlockSize+1)
	}
}

// TestConsecutiveMessagesReusePoolMemory simulates services that are added in
// quick succession, so that each push starts before the previous one has been
// processed. No push may need additional memory.
func TestConsecutiveMessagesReusePoolMemory(t *testing.T) {
	f := newFramePool()
	var before []*[]byte
	for push := range 100 {
		var now []*[]byte
		for range 40 << 20 / fullDataFrameSize {
			now = append(now, f.Get(fullDataFrameSize))
		}
		now = append(now, f.Get(5000))
		for _, p := range before {
			f.Put(p)
		}
		before = now
		if len(f.offHeapBlocks.blocks) > 2 {
			t.Fatalf("push %d: the pool has %d blocks, want at most 2", push, len(f.offHeapBlocks.blocks))
		}
		if used := len(f.currentBlock.memory) - len(f.unallocatedSpace); used > 41<<20 {
			t.Fatalf("push %d: %d bytes of the block are used, want at most 41 MiB", push, used)
		}
	}
}

// TestMessagesAreReadWithoutCopying verifies that contiguous frames are read
// without copying, that the remaining frames are returned as a second slice,
// and that all buffers are released.
func TestMessagesAreReadWithoutCopying(t *testing.T) {
	frame := func(f *framePool, what, n int) mem.Buffer {
		if n <= 1<<10 { // gRPC also bypasses the pool here
			b := make([]byte, n)
			setAllBytesTo(b, byte(what))
			return mem.SliceBuffer(b)
		}
		p := f.Get(n)
		setAllBytesTo(*p, byte(what))
		return mem.NewBuffer(p, f)
	}
	for _, c := range []struct {
		what   string
		before int // bytes in use by an earlier message
		sizes  []int
		after  int // bytes allocated for the next message
		last   int // expected number of copied bytes
	}{
		{what: "long", sizes: []int{fullDataFrameSize, fullDataFrameSize, 5000}, after: fullDataFrameSize},
		{what: "short", sizes: []int{300}},
		{what: "a short end, and room for it", sizes: []int{fullDataFrameSize, fullDataFrameSize, 700}},
		{
			what:  "a short end, and no room",
			sizes: []int{fullDataFrameSize, fullDataFrameSize, 700},
			after: fullDataFrameSize,
			last:  700,
		},
		{
			what:   "the end of a block",
			before: largeBlockSize - fullDataFrameSize - 9,
			sizes:  []int{fullDataFrameSize, fullDataFrameSize, fullDataFrameSize},
			last:   2 * fullDataFrameSize,
		},
	} {
		f := newFramePool()
		var others mem.BufferSlice
		if c.before > 0 {
			others = append(others, mem.NewBuffer(f.Get(c.before), f))
		}
		var message mem.BufferSlice
		var want []byte
		for i, n := range c.sizes {
			message = append(message, frame(f, 1+i, n))
			want = append(want, message[i].ReadOnlyData()...)
		}
		if c.after > 0 {
			others = append(others, frame(f, 99, c.after))
		}
		b, last, free := f.readMessage(message)
		message.Free() // as gRPC does after Unmarshal
		if len(last) != c.last || !bytes.Equal(slices.Concat(b, last), want) {
			t.Errorf("%s: readMessage() = %d and %d bytes, want %d in total and %v in the last part",
				c.what, len(b), len(last), len(want), c.last)
		}
		if c.after > 0 && bytes.Count(others[len(others)-1].ReadOnlyData(), []byte{99}) != c.after {
			t.Errorf("%s: the next message was overwritten", c.what)
		}
		free()
		others.Free()
		if f.buffersInUse != 0 {
			t.Errorf("%s: %d buffers are still in use, want 0", c.what, f.buffersInUse)
		}
	}
}

func setAllBytesTo(b []byte, with byte) {
	for i := range b {
		b[i] = with
	}
}

// TestCachedResourcesSurviveBufferReuse verifies that accepted resources are
// unaffected when the buffers that they arrived in are reused for other
// messages or released.
func TestCachedResourcesSurviveBufferReuse(t *testing.T) {
	values := make([][]byte, 4)
	for i := range values {
		values[i] = bytes.Repeat([]byte{byte('a' + i)}, 5<<20)
	}
	served := func(stream adstest.Stream) error {
		if _, err := stream.Recv(); err != nil {
			return err
		}
		for i, v := range values {
			// Two of the three listeners are large enough to be stored as
			// separate fields.
			r := &discoveryv3.DeltaDiscoveryResponse{TypeUrl: TypeListener, Nonce: string(rune('a' + i))}
			for name, value := range map[string][]byte{"whole": v, "half": v[:len(v)/2], "short": v[:100]} {
				l := newListener(name + string(rune('a'+i)))
				l.StatPrefix = string(value)
				r.Resources = append(r.Resources, adstest.Pack(l))
			}
			if err := stream.Send(r); err != nil {
				return err
			}
		}
		<-stream.Context().Done()
		return nil
	}
	p := newTestPKI()
	addr := adstest.ServeScript(t, served, p.serverTLS())
	c, _, _ := startClient(t, p, addr, func(c *Config) { c.Wildcard = []string{TypeListener} })
	testutil.WaitFor(t, "four responses", func() bool { return c.Stats(TypeListener).Accepted == 4 })
	runtime.GC()
	for i, v := range values {
		for name, want := range map[string][]byte{"whole": v, "half": v[:len(v)/2], "short": v[:100]} {
			r, ok := c.Get(TypeListener, name+string(rune('a'+i)))
			if !ok {
				t.Fatalf("%s of response %d is missing from the cache", name, i)
			}
			l := &listenerv3.Listener{}
			if err := proto.Unmarshal(r.Bytes(), l); err != nil || l.GetStatPrefix() != string(want) {
				t.Errorf("cached %s of response %d differs from the sent resource", name, i)
			}
		}
	}
}

// BenchmarkFramePoolPushes measures back-to-back pushes for various numbers of
// services. Each push arrives before the previous one has been processed.
func BenchmarkFramePoolPushes(b *testing.B) {
	for _, n := range []int{100, 1000, 10000} {
		b.Run(fmt.Sprint(n), func(b *testing.B) {
			f, size := newFramePool(), n*4300 // istiod sends about 4,300 bytes per service
			message := func() (m mem.BufferSlice) {
				for left := size; left > 0; left -= fullDataFrameSize {
					m = append(m, mem.NewBuffer(f.Get(min(left, fullDataFrameSize)), f))
				}
				return m
			}
			before, blocks := message(), 0
			for b.Loop() {
				next := message()
				_, _, free := f.readMessage(before)
				before.Free()
				blocks = max(blocks, len(f.offHeapBlocks.blocks))
				free()
				before = next
			}
			before.Free()
			b.ReportMetric(float64(blocks*size)/1e6, "MB-outside")
		})
	}
}
