package filter

// An AwaitedResource describes a resource that a filter is waiting for, such as
// a Wasm plugin that is being fetched. When the wait ends, the configuration
// that contains the filter is compiled again.
//
// To signal that it is waiting, a filter implements the method
// AwaitedResource() *AwaitedResource. If the filter cannot be created yet, the
// error from its compiler implements that method instead.
type AwaitedResource struct {
	// DisplayName names the resource, in words that complete the phrase "waits
	// for".
	DisplayName string
	// IsDoneLoading reports whether the resource has arrived or is known to be
	// unavailable for now. It may be called from any goroutine.
	IsDoneLoading func() bool
	// DelaysActivation is true if a push that needs the filter also waits for
	// the resource, for a limited time. Otherwise a substitute serves traffic
	// in the meantime.
	DelaysActivation bool
}
