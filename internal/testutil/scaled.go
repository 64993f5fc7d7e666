package testutil

import "testing"

// Scaled returns n, or a tenth of it with -short. It is for the number of seeds
// or the size of an input: `make test` and the race detector use -short, and CI
// runs the full amount.
func Scaled[N int | uint64](n N) N {
	if testing.Short() {
		return max(n/10, 1)
	}
	return n
}
