package filter

// PendingResource describes a resource that a filter is waiting for, such as a
// plugin that is being fetched. When the wait ends, the configuration that
// contains the filter is compiled again. A waiting filter, or the error
// returned in its place, has a method Pending() *PendingResource.
type PendingResource struct {
	// Description names the resource, in words that complete the phrase "waits
	// for".
	Description string
	// IsDone reports whether the resource has arrived or is known to be
	// unavailable for now. It may be called from any goroutine.
	IsDone func() bool
	// BlocksConfigPush is true if a push that needs the filter also waits for
	// the resource, for a limited time. Otherwise a substitute serves traffic
	// in the meantime.
	BlocksConfigPush bool
}
