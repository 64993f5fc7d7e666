// Package testutil provides assertions and helpers that the tests of all
// packages share.
package testutil

import (
	"testing"
)

// NoError stops the test if err is not nil.
func NoError(t testing.TB, err error) {
	if err != nil {
		t.Helper() // only here, because it is too slow for loops that are measured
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
