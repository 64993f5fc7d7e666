package lua

import (
	"sync/atomic"

	"github.com/gowaypoint/gowaypoint/waypoint/h2"
)

// account reserves the memory of one script from the proxy's budget. It
// implements vm.Budget and is safe for concurrent use.
type memoryAccount struct {
	budget   *h2.Budget // may be nil
	dryRun   bool       // apply the limits, but do not reserve from budget
	reserved atomic.Int64
}

// defaultCapacity is what a proxy without a memory limit lets filters hold.
const defaultCapacity = 128 << 20

func (a *memoryAccount) capacity() int64 {
	if a.budget == nil {
		return defaultCapacity
	}
	return a.budget.Capacity()
}

// limit is the most that the script may use at one time. It leaves a quarter of
// the capacity for other Services.
func (a *memoryAccount) limit() int64 { return a.capacity() / 4 * 3 }

// retainedLimit is the most that the globals of one state may keep between
// requests. It is lower than limit, so that a script that leaks does not starve
// others for good.
func (a *memoryAccount) retainedLimit(states int) int { return max(int(a.capacity())/2/states, 1<<20) }

func (a *memoryAccount) Reserve(n int) bool {
	if a.reserved.Add(int64(n)) > a.limit() || !a.dryRun && !a.budget.Hold(int64(n)) {
		a.reserved.Add(-int64(n))
		return false
	}
	return true
}

func (a *memoryAccount) Release(n int) {
	a.reserved.Add(-int64(n))
	if !a.dryRun {
		a.budget.Release(int64(n))
	}
}

// releaseAll is called when the configuration no longer uses the script.
func (a *memoryAccount) releaseAll() { a.Release(int(a.reserved.Load())) }
