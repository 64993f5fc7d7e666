package testutil

import (
	"context"
	"crypto/rand"
	"fmt"
	"runtime"
	"runtime/pprof"
	"strings"
)

// TrackGoroutines calls start. The returned function fails, with their stacks,
// while any goroutines that descend from that call are running, except for
// those that ignore selects. Pass it to [Eventually].
//
// The goroutines inherit a profiler label, so other tests can run in parallel.
// The callback of [time.AfterFunc] inherits no label, and is not tracked.
func TrackGoroutines(start func(), ignore func(stack string) bool) (checkExited func() error) {
	id := rand.Text()
	pprof.Do(context.Background(), pprof.Labels("test", id), func(context.Context) { start() })
	return func() error {
		// A profile is expensive, so let goroutines that are about to exit do so.
		runtime.Gosched()
		var profile strings.Builder
		if err := pprof.Lookup("goroutine").WriteTo(&profile, 1); err != nil {
			return err
		}
		var running []string
		for stack := range strings.SplitSeq(profile.String(), "\n\n") {
			if strings.Contains(stack, id) && !ignore(stack) {
				running = append(running, stack)
			}
		}
		if len(running) > 0 {
			return fmt.Errorf("goroutines are still running:\n%s", strings.Join(running, "\n\n"))
		}
		return nil
	}
}
