package setup

// A PathBudget is the part of an authz.ReadingCache by which the middleware says that the
// paths of one request, taken together, exceed the limit on readings.
type PathBudget struct{ isExceeded bool }

func (b *PathBudget) pathBudget() *PathBudget { return b }

// A PathBudgetHolder is an authz.ReadingCache.
type PathBudgetHolder interface{ pathBudget() *PathBudget }

// ExceedPathBudget makes the evaluator list no readings for a request with the empty cache c.
func ExceedPathBudget(c PathBudgetHolder) { c.pathBudget().isExceeded = true }

// IsExceeded reports whether [ExceedPathBudget] was called for the holder of b.
func IsExceeded(b *PathBudget) bool { return b.isExceeded }
