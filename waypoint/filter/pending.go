package filter

// Pending is what a filter waits for, such as a plugin that is being fetched: when that is over, what the filter is part of is compiled again. A filter that waits has a
// method Pending() *Pending, and so has the error that takes the place of one.
type Pending struct {
	// What is waited for, in words that complete "waits for".
	Description string
	// Over tells whether it has come, or is known not to come for now. Any goroutine may call it.
	IsDone func() bool
	// Holds: a push that needs the filter waits for it, too, though not for ever. Otherwise something serves meanwhile.
	BlocksPush bool
}
