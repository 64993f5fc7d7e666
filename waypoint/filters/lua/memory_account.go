package lua

import (
	"sync/atomic"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
)

// A memoryBudget reserves the memory of one script from the proxy's budget. It
// implements [vm.Budget] and is safe for concurrent use.
type memoryBudget struct {
	budget filter.ProcessBudget
	// If checkLimitsWithoutReserving is true, the limits apply but nothing is
	// reserved from budget.
	checkLimitsWithoutReserving bool
	reservedBytes               atomic.Int64
}

// maxScriptBytes returns the memory limit for one Lua script, in bytes. The
// limit is three quarters of the memory that all filters share, so that the
// filters of other Services always have a quarter left.
func (b *memoryBudget) maxScriptBytes() int64 { return b.budget.MaxReservableBytes() / 4 * 3 }

// maxGlobalsBytes returns how many bytes of global variables one Lua
// interpreter may keep between requests. A script runs in several interpreters,
// and states is their number. The limit is stricter than
// [memoryBudget.maxScriptBytes], so that a script that leaks memory cannot
// permanently starve other scripts.
func (b *memoryBudget) maxGlobalsBytes(states int) int {
	return max(int(b.budget.MaxReservableBytes())/2/states, 1<<20)
}

func (b *memoryBudget) Reserve(n int) bool {
	if b.reservedBytes.Add(int64(n)) > b.maxScriptBytes() ||
		(!b.checkLimitsWithoutReserving && !b.budget.TryReserve(int64(n))) {
		b.reservedBytes.Add(-int64(n))
		return false
	}
	return true
}

func (b *memoryBudget) Release(n int) {
	b.reservedBytes.Add(-int64(n))
	if !b.checkLimitsWithoutReserving {
		b.budget.Release(int64(n))
	}
}

// releaseAll returns all reserved memory to the budget. It is called when the
// configuration no longer uses the script.
func (b *memoryBudget) releaseAll() { b.Release(int(b.reservedBytes.Load())) }
