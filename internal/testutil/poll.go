package testutil

import (
	"context"
	"errors"
	"testing"
	"time"
)

// WaitLimit is the timeout for a single event that must occur, such as a
// response or a receive from a channel. It is long enough for a machine whose
// CPUs are overloaded. Only a failing test waits that long.
const WaitLimit = 30 * time.Second

// Eventually calls check until it returns nil. After a minute, which allows for
// a check that itself takes [WaitLimit], it stops the test with the last error.
// The event completes the message "timed out waiting for".
//
// A minute outlasts some timers of the proxy, such as the drain time of 45
// seconds. Use [Within] if such a timer could also make check succeed.
func Eventually(t testing.TB, event string, check func() error) {
	t.Helper()
	// Not t.Context, which is already canceled when cleanup functions run.
	if err := poll(context.Background(), 2*WaitLimit, 10*time.Millisecond, check); err != nil {
		t.Fatalf("timed out after %v waiting for %s: %v", 2*WaitLimit, event, err)
	}
}

// WaitFor is like [Eventually], but waits until condition returns true.
func WaitFor(t testing.TB, event string, condition func() bool) {
	t.Helper()
	Eventually(t, event, func() error {
		if !condition() {
			return errors.New("the condition is false")
		}
		return nil
	})
}

// Within is like [Poll], but stops the test if check does not succeed in time.
func Within(t testing.TB, timeout time.Duration, check func() error) {
	t.Helper()
	if err := Poll(context.Background(), timeout, check); err != nil {
		t.Fatalf("timed out after %v: %v", timeout, err)
	}
}

// Poll calls check until it returns nil, ctx is done or timeout has elapsed,
// and returns the last error. It slows down to ten calls a second, so check may
// run a command or query an API server.
func Poll(ctx context.Context, timeout time.Duration, check func() error) error {
	return poll(ctx, timeout, 100*time.Millisecond, check)
}

func poll(ctx context.Context, timeout, maxDelay time.Duration, check func() error) error {
	deadline := time.Now().Add(timeout)
	for delay := time.Millisecond; ; delay = min(2*delay, maxDelay) {
		err := check()
		if err == nil || time.Now().After(deadline) {
			return err
		}
		select {
		case <-ctx.Done():
			return errors.Join(ctx.Err(), err)
		case <-time.After(delay):
		}
	}
}
