package h2

import (
	"math"
	"math/rand/v2"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// A receiverModel describes when an HTTP/2 library returns credit.
type receiverModel struct {
	stream, conn int64
	// isDue reports whether to return the bytes that have been read.
	isDue func(read, left, size int64) bool
}

// finishes reports whether a download completes beside paused ones, which have
// read the given amounts. It begins once the given number of them have paused.
func (m receiverModel) finishes(paused []int64, begin int, share func(*Stream) int64) bool {
	c := newConn(nil, Options{}, false)
	fw := &c.writer
	fw.connSendWindow = m.conn
	fw.maxConnSendWindow = m.conn
	var connRead int64
	// start returns a function that sends a frame, and returns its size.
	start := func(willRead int64) func() int64 {
		s := newStream(c, 1)
		s.send.initWindow(m.stream)
		var read int64
		return func() int64 {
			n := max(min(s.send.window, share(s), maxSendDataSize), 0)
			s.send.window -= n
			fw.connSendWindow -= n
			k := min(n, willRead)
			willRead -= k
			read += k
			connRead += k
			if m.isDue(read, s.send.window, m.stream) {
				s.increaseSendWindow(read)
				read = 0
			}
			if m.isDue(connRead, fw.connSendWindow, m.conn) {
				fw.connSendWindow += connRead
				connRead = 0
			}
			return n
		}
	}
	healthy := start(math.MaxInt64)
	var others []func() int64
	runOthers := func() (moved int64) {
		for _, send := range others {
			moved += send()
		}
		return moved
	}
	for i, n := range paused {
		others = append(others, start(n))
		for runOthers() > 0 {
			if i >= begin {
				healthy()
			}
		}
	}
	for range 2000 { // enough frames for several windows
		if runOthers()+healthy() == 0 {
			return false
		}
	}
	return true
}

func TestDownloadFinishesIfPlainFlowControlWould(t *testing.T) {
	atHalf := func(read, _, size int64) bool { return read >= size/2 }
	likeGo := func(read, left, _ int64) bool { return read >= 4*kib || read >= left }
	plain := func(s *Stream) int64 { return s.conn.writer.connSendWindow }
	for name, m := range map[string]receiverModel{
		"ztunnel":                 {4 * mib, 16 * mib, func(read, left, _ int64) bool { return read >= left/2 }},
		"Go's server":             {mib, mib, likeGo},
		"Go with a larger window": {mib, 5 * mib, likeGo},
		"Envoy":                   {16 * mib, 24 * mib, atHalf},
		"Jetty":                   {512 * kib, mib, atHalf},
	} {
		finished := 0
		for seed := range uint64(testutil.Scaled(2000)) {
			r := rand.New(rand.NewPCG(seed, 0))
			paused := make([]int64, r.IntN(8))
			most := 2 * m.stream >> r.IntN(12)
			for i := range paused {
				paused[i] = r.Int64N(most)
			}
			begin := r.IntN(len(paused) + 1)
			if !m.finishes(paused, begin, plain) {
				continue
			}
			finished++
			if !m.finishes(paused, begin, (*Stream).windowShare) {
				t.Errorf("%s, seed %d: a download hangs beside paused ones that have read %v", name, seed, paused)
			}
		}
		if finished == 0 {
			t.Errorf("%s: no download finished with plain flow control", name)
		}
	}
}
