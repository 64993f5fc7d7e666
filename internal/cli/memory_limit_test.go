package cli

import (
	"context"
	"errors"
	"log/slog"
	"runtime/debug"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// TestMemoryLimitFollowsPodResize verifies that the garbage collector's limit
// follows when Kubernetes raises and then lowers a running pod's memory limit.
// A smaller GOMEMLIMIT still applies.
func TestMemoryLimitFollowsPodResize(t *testing.T) {
	before := debug.SetMemoryLimit(-1)
	defer debug.SetMemoryLimit(before)
	for _, c := range []struct {
		environment int64
		want        []int64
	}{{1000 << 20, []int64{1800 << 20, 450 << 20}}, {600 << 20, []int64{600 << 20, 450 << 20}}} {
		synctest.Test(t, func(t *testing.T) {
			var container atomic.Uint64 // 0 means that the limit was removed
			container.Store(1000 << 20)
			m := &containerMemoryLimitTracker{
				readLimit: func() (uint64, error) {
					if n := container.Load(); n > 0 {
						return n, nil
					}
					return 0, errors.New("no limit")
				},
				log: slog.New(slog.DiscardHandler),
			}
			debug.SetMemoryLimit(c.environment)
			m.setInitialGCLimit()
			ctx, stop := context.WithCancel(t.Context())
			var got []int64
			go m.watchLimit(ctx, func(limit int64) { got = append(got, limit) })
			for _, next := range []uint64{1000 << 20, 2000 << 20, 500 << 20} {
				time.Sleep(time.Minute)
				synctest.Wait()
				container.Store(next)
			}
			time.Sleep(time.Minute)
			synctest.Wait()
			container.Store(0)
			time.Sleep(time.Minute)
			stop()
			synctest.Wait()
			if !slices.Equal(got, c.want) {
				t.Errorf("GOMEMLIMIT %d: %v, want %v", c.environment, got, c.want)
			}
		})
	}
}
