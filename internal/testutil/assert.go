// Package testutil provides assertions and helpers that the tests of all
// packages share.
package testutil

import (
	"errors"
	"testing"
	"time"
)

// WaitLimit is the timeout of [Eventually] and [WaitFor], and of any other wait
// for an event that must occur. It is long enough for a machine whose CPUs are
// overloaded. Only a failing test waits that long.
const WaitLimit = 30 * time.Second

// NoError stops the test if err is not nil.
func NoError(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// Must returns v, and panics if err is not nil.
func Must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// Eventually calls the function check until it returns nil. After 30 seconds,
// it fails the test with the last error and with event, which describes the
// awaited condition.
func Eventually(t testing.TB, event string, check func() error) {
	t.Helper()
	deadline := time.Now().Add(WaitLimit)
	for delay := time.Millisecond; ; delay = min(2*delay, 10*time.Millisecond) {
		err := check()
		if err == nil {
			return
		}
		if time.Now().After(deadline) {
			t.Fatalf("timed out after %v waiting for %s: %v", WaitLimit, event, err)
		}
		time.Sleep(delay)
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
