package sockbuf

import (
	"testing"
	"testing/synctest"
	"time"
)

// A fakeBuffer simulates a kernel buffer that doubles on each transfer up to 4
// MiB, as automatic tuning does.
type fakeBuffer struct {
	sizeBytes                 int64
	autotuningDisabled, empty bool
}

func (k *fakeBuffer) size() int64            { return k.sizeBytes }
func (k *fakeBuffer) segmentSize() int64     { return 1448 }
func (k *fakeBuffer) isEmpty() bool          { return k.empty }
func (k *fakeBuffer) setSize(bytes int64)    { k.sizeBytes, k.autotuningDisabled = bytes, true }
func (k *fakeBuffer) enableAutotuning() bool { k.autotuningDisabled = false; return true }

func (k *fakeBuffer) simulateAutotunedTransfer(f *Buffer) {
	for range 10 {
		if f.RecordBytesTransferred(maxBytesBetweenSizeChecks); !k.autotuningDisabled {
			k.sizeBytes = min(2*k.sizeBytes, 4<<20)
		}
	}
}

func newTrackedFakeBuffer(b *Budget) (*Buffer, *fakeBuffer) {
	k := &fakeBuffer{sizeBytes: 128 << 10}
	f := &Buffer{budget: b, kernel: k, bytesUntilNextResizeCheck: bytesBeforeFirstSizeCheck}
	k.simulateAutotunedTransfer(f)
	return f, k
}

const testLimit = 16 << 20

func newTestBudget() *Budget { return NewBudget(func() int64 { return testLimit }) }

func TestKernelAutotuningStaysOnWithFewSockets(t *testing.T) {
	b := newTestBudget()
	for i := range 3 {
		if _, k := newTrackedFakeBuffer(b); k.autotuningDisabled || k.sizeBytes != 4<<20 {
			t.Errorf("download %d has the buffer %+v, want 4 MiB with automatic tuning", i, k)
		}
	}
}

func TestManySocketsStayWithinBudgetAndRecover(t *testing.T) {
	const downloads = 600
	b := newTestBudget()
	var buffers []*Buffer
	var total int64
	for range downloads {
		f, k := newTrackedFakeBuffer(b)
		buffers, total = append(buffers, f), total+k.sizeBytes
	}
	if most := int64(testLimit + downloads*minBufferSize); total > most {
		t.Errorf("the buffers have %d bytes, want at most %d", total, most)
	}
	last, k := newTrackedFakeBuffer(b)
	for _, f := range buffers {
		f.Close()
	}
	if k.simulateAutotunedTransfer(last); k.autotuningDisabled || k.sizeBytes != 4<<20 {
		t.Errorf("the remaining buffer is %+v, want 4 MiB with automatic tuning", k)
	}
	last.Close()
	if last.RecordBytesTransferred(maxBytesBetweenSizeChecks); b.TotalBytes() != 0 {
		t.Errorf("%d bytes are counted after all sockets were closed", b.TotalBytes())
	}
}

// TestIdleSocketBuffersDoNotCountAgainstLimit verifies that a new socket's
// kernel buffer is not restricted because of many idle sockets with large
// buffer sizes. Their buffers are empty and use no memory, so they must not
// count against the memory limit.
func TestIdleSocketBuffersDoNotCountAgainstLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestBudget()
		for range 100 {
			_, k := newTrackedFakeBuffer(b)
			k.empty = true
		}
		time.Sleep(idleSweepInterval)
		if _, k := newTrackedFakeBuffer(b); k.autotuningDisabled {
			t.Errorf("the new download has the buffer %+v, want automatic tuning", k)
		}
	})
}
