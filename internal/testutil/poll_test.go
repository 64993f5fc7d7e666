package testutil

import (
	"context"
	"errors"
	"testing"
	"time"
)

func TestPoll(t *testing.T) {
	calls := 0
	if err := Poll(context.Background(), time.Minute, func() error {
		if calls++; calls < 3 {
			return errors.New("not yet")
		}
		return nil
	}); err != nil || calls != 3 {
		t.Errorf("Poll() = %v after %d calls, want nil after 3", err, calls)
	}
	last := errors.New("never")
	if err := Poll(context.Background(), 0, func() error { return last }); !errors.Is(err, last) {
		t.Errorf("Poll() after the timeout = %v, want the last error", err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	err := Poll(ctx, time.Minute, func() error { return last })
	if !errors.Is(err, last) || !errors.Is(err, context.Canceled) {
		t.Errorf("Poll() after cancellation = %v, want the last error and context.Canceled", err)
	}
}
