package lua

import (
	"sync/atomic"

	"github.com/gowaypoint/gowaypoint/waypoint/h2"
)

// account reserves the memory of one script from the proxy's budget. It
// implements vm.Budget and is safe for concurrent use.
type account struct {
	budget   *h2.Budget // may be nil
	trial    bool       // apply the limits, but do not reserve from budget
	reserved atomic.Int64
}

// defaultCapacity is what a proxy without a memory limit lets filters hold.
const defaultCapacity = 128 << 20

func (a *account) capacity() int64 {
	if a.budget == nil {
		return defaultCapacity
	}
	return a.budget.Capacity()
}

// limit is the most that the script may use at one time. It leaves a quarter of
// the capacity for other Services.
func (a *account) limit() int64 { return a.capacity() / 4 * 3 }

// retainedLimit is the most that the globals of one state may keep between
// requests. It is lower than limit, so that a script that leaks does not starve
// others for good.
func (a *account) retainedLimit(states int) int { return max(int(a.capacity())/2/states, 1<<20) }

func (a *account) Reserve(n int) bool {
	if a.reserved.Add(int64(n)) > a.limit() || !a.trial && !a.budget.Hold(int64(n)) {
		a.reserved.Add(-int64(n))
		return false
	}
	return true
}

func (a *account) Release(n int) {
	a.reserved.Add(-int64(n))
	if !a.trial {
		a.budget.Release(int64(n))
	}
}

// releaseAll is called when the configuration no longer uses the script.
func (a *account) releaseAll() { a.Release(int(a.reserved.Load())) }
