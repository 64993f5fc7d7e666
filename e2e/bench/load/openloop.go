package load

import (
	"context"
	"fmt"
	"runtime"
	"time"

	"golang.org/x/sys/unix"
)

// RunOpenLoop sends r at rate requests per second. The requests are due at even
// intervals and are assigned to the tunnels round-robin. A tunnel that is still
// busy sends its next request late, and the latency is measured from the time
// the request was due.
func RunOpenLoop(ctx context.Context, tunnels []*Tunnel, r *Request, rate int, w MeasurementWindow) (*Result, error) {
	return openLoop(ctx, tunnels, rate, w, sleepWithHighResolution, func(t *Tunnel) error { return t.Do(r) })
}

// RunOpenEchoLoop is like [RunOpenLoop], but sends message to the TCP echo
// service.
func RunOpenEchoLoop(
	ctx context.Context, tunnels []*Tunnel, message []byte, rate int, w MeasurementWindow,
) (*Result, error) {
	return openLoop(ctx, tunnels, rate, w, sleepWithHighResolution, func(t *Tunnel) error { return t.Echo(message) })
}

// openLoop calls do at the given rate per second, with each tunnel in turn. It
// calls sleep to wait for the next request's due time.
func openLoop[T any](
	ctx context.Context, tunnels []T, rate int, w MeasurementWindow, sleep func(time.Duration),
	do func(T) error,
) (*Result, error) {
	run := newLoadRun()
	// A queue has room for all of its tunnel's requests, so that a saturated
	// proxy gets a result. The spare entries cover a run that stops late.
	const spareEntries = 1024
	requests := int((w.Warmup + w.Duration).Seconds() * float64(rate))
	maxBacklog := requests/len(tunnels) + spareEntries
	queues := make([]chan time.Time, len(tunnels))
	for i, t := range tunnels {
		queue := make(chan time.Time, maxBacklog)
		queues[i] = queue
		run.startWorker(func() error {
			due, ok := <-queue
			if !ok {
				return errRunStopped
			}
			if err := do(t); err != nil {
				return err
			}
			run.recordIfMeasuring(&run.latency, time.Since(due))
			return nil
		})
	}
	run.workers.Go(func() {
		defer func() {
			for _, q := range queues {
				close(q)
			}
		}()
		if err := scheduleRequests(run, queues, rate, sleep); err != nil {
			run.fail(err)
		}
	})
	return run.runWarmupAndMeasurement(ctx, w)
}

// sleepWithHighResolution blocks the calling thread for d. The Go runtime's
// timers have only epoll's millisecond resolution when the process is otherwise
// idle.
func sleepWithHighResolution(d time.Duration) {
	ts := unix.NsecToTimespec(int64(d))
	_ = unix.Nanosleep(&ts, nil) // a signal only shortens the sleep
}

// scheduleRequests sends the due time of each request to the queues,
// round-robin, at the given rate per second. It runs on a dedicated thread, so
// that sleep can block in the kernel.
func scheduleRequests(run *loadRun, queues []chan time.Time, rate int, sleep func(time.Duration)) error {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	// Reduce the kernel's timer slack from its default of 50 µs. A failure is
	// harmless.
	_ = unix.Prctl(unix.PR_SET_TIMERSLACK, 1, 0, 0, 0)
	began := time.Now()
	for i := 0; run.isRunning(); i++ {
		due := began.Add(time.Duration(float64(i) / float64(rate) * float64(time.Second)))
		for {
			left := time.Until(due)
			if left <= 0 {
				run.recordIfMeasuring(&run.delayPastScheduledSend, -left)
				break
			}
			sleep(left)
		}
		select {
		case queues[i%len(queues)] <- due:
		default:
			return fmt.Errorf("a tunnel is %d requests behind at %d requests per second",
				cap(queues[i%len(queues)]), rate)
		}
	}
	return nil
}
