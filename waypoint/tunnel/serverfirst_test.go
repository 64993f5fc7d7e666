package tunnel

import (
	"fmt"
	"testing"
	"time"
)

func TestProbesOfDeletedChainsAreForgotten(t *testing.T) {
	d := &serverFirstDetector{lastProbed: map[string]time.Time{"kept": time.Now()}}
	for i := range 1000 {
		d.forgetDeletedLocked(func(chain string) bool { return chain == "kept" })
		d.recordProbe(fmt.Sprint("deleted-", i), time.Now())
	}
	if _, ok := d.lastProbed["kept"]; !ok || len(d.lastProbed) > 3 {
		t.Errorf("the detector remembers %v, want the existing chain and at most two others", d.lastProbed)
	}
}
