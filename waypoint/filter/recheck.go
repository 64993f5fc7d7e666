package filter

// A Reevaluator is an HTTP or network filter whose decision is a pure function
// of a request's attributes. After a configuration push, it is the only kind of
// filter that is evaluated again for in-flight requests and open connections.
type Reevaluator interface {
	// Reevaluate returns the denial for x, or nil if the policy allows it. For
	// a connection, only x.Conn is set. Reevaluate does not block, modify x or
	// change a counter.
	//
	// If stale is true, the filters before the policy have changed since x
	// passed them. The result is then certain only if it does not depend on
	// headers, metadata or filter state that those filters could have written.
	Reevaluate(x *Exchange, stale bool) (denial *Denial, certain bool)

	// WritesRequestMetadata reports whether the filter also writes metadata
	// that a later filter acts on, as it does for an AuthorizationPolicy with
	// action CUSTOM.
	WritesRequestMetadata() bool
}

// A Policy is an HTTP filter that can be added to a chain without any effect on
// the requests that it allows.
type Policy interface {
	Reevaluator
	// DenyOnly returns a filter that denies the same requests, and reports them
	// in the same way. It leaves no trace of the others, not even in a counter.
	DenyOnly() HTTPFilter
}

// NonAuthzHTTPFilter marks the wrapped HTTP filter as one that only limits or
// observes traffic and never denies access. A configuration change to such a
// filter does not drain in-flight requests.
//
// The wrapper is needed only for a filter type that can also be configured for
// access control. The wrapped filter sees only request headers.
type NonAuthzHTTPFilter struct{ HTTPFilter }
