// Package readingcache lets the proxy and the middleware give package authz a place for the
// readings of a request's path.
package readingcache

// A Cache keeps the readings of the path that was evaluated last, so that other policy
// sets and an explanation do not build them again. It retains that path. The zero value is
// empty. A Cache is not safe for concurrent use.
type Cache struct {
	// IsOverBudget says that the paths of one request, taken together, exceed the limit
	// on readings. The evaluator then lists none.
	IsOverBudget bool

	// Package authz sets these. Readings has a type of that package, and is nil until a
	// path has been evaluated.
	Key      Key
	Readings any
}

// A Key holds the attributes from which readings are built.
type Key struct {
	// Path is the path that policies see. Sent also has the parameters that they may not.
	Path, Sent string
	// These are the fields of the route's authz.PrefixRewrite.
	Prefix, Replacement string
	Climbs              bool
}
