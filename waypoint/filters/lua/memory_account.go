package lua

import (
	"sync/atomic"

	"github.com/gowaypoint/gowaypoint/waypoint/h2"
)

// A memoryAccount reserves the memory of one script from the proxy's budget. It
// implements [vm.Budget] and is safe for concurrent use.
type memoryAccount struct {
	budget *h2.Budget // may be nil
	// If dryRun is true, the limits apply but nothing is reserved from budget.
	dryRun        bool
	reservedBytes atomic.Int64
}

// defaultMemoryCapacity is the number of bytes that filters may hold if the
// proxy has no memory limit.
const defaultMemoryCapacity = 128 << 20

func (a *memoryAccount) capacity() int64 {
	if a.budget == nil {
		return defaultMemoryCapacity
	}
	return a.budget.MaxReservableBytes()
}

// maxScriptBytes returns the maximum number of bytes that one script may use at
// a time. It leaves a quarter of the memory available to filters for other
// Services.
func (a *memoryAccount) maxScriptBytes() int64 { return a.capacity() / 4 * 3 }

// maxGlobalsBytes returns the maximum number of bytes that the globals of one
// Lua state may keep between requests, given the script's number of states. It
// is lower than [memoryAccount.maxScriptBytes], so that a script that leaks
// does not starve other scripts permanently.
func (a *memoryAccount) maxGlobalsBytes(states int) int {
	return max(int(a.capacity())/2/states, 1<<20)
}

func (a *memoryAccount) Reserve(n int) bool {
	if a.reservedBytes.Add(int64(n)) > a.maxScriptBytes() || !a.dryRun && !a.budget.Hold(int64(n)) {
		a.reservedBytes.Add(-int64(n))
		return false
	}
	return true
}

func (a *memoryAccount) Release(n int) {
	a.reservedBytes.Add(-int64(n))
	if !a.dryRun {
		a.budget.Release(int64(n))
	}
}

// releaseAll returns all reserved memory to the budget. It is called when the
// configuration no longer uses the script.
func (a *memoryAccount) releaseAll() { a.Release(int(a.reservedBytes.Load())) }
