// Package lazyregexp compiles regular expressions on first use.
//
// The proxy, the demo and the policy tools are one binary. A package-level
// expression of a tool would otherwise stay in the memory of every proxy.
package lazyregexp

import (
	"regexp"
	"sync"
)

// New returns a function that returns the compiled form of expr. The function
// is safe for concurrent use, and panics if expr is invalid.
func New(expr string) func() *regexp.Regexp {
	return sync.OnceValue(func() *regexp.Regexp { return regexp.MustCompile(expr) })
}
