package exchange

import "testing"

// With update_frequency 2, which istiod sends for retryRemoteLocalities, each second attempt takes in which priorities have been tried.
func TestPreviousPriorities(t *testing.T) {
	p := priorities{every: 2}
	for i, step := range []struct {
		skip uint16 // what the attempt leaves out
		goes uint32 // where it goes
	}{{0, 0}, {0, 0}, {1 << 0, 1}, {1 << 0, 2}, {1<<0 | 1<<1 | 1<<2, 0}} {
		if got := p.next(); got != step.skip {
			t.Errorf("attempt %d leaves out %b, want %b", i, got, step.skip)
		}
		p.add(step.goes)
	}
	off := priorities{}
	off.add(0)
	if off.next() != 0 {
		t.Error("a priority is left out that may be tried again")
	}
}

// With update_frequency 1 each attempt leaves out all before it. Priorities from 15 on count as one.
func TestEveryPriorityOnce(t *testing.T) {
	p := priorities{every: 1}
	for _, step := range []struct {
		goes uint32
		skip uint16 // what the next attempt leaves out
	}{{0, 1 << 0}, {20, 1<<0 | 1<<15}} {
		if p.add(step.goes); p.next() != step.skip {
			t.Errorf("after priority %d it leaves out %b, want %b", step.goes, p.next(), step.skip)
		}
	}
}
