// Package facts names what a program may not know about a request.
package facts

import "iter"

// A Set holds some of the facts about a request that can be unknown. An unknown fact
// matches every rule that denies, and no rule that allows.
type Set uint16

// These are the facts about a request.
const (
	Method Set = 1 << iota
	Scheme
	Host
	Path
	Headers
	Identity
	// TrustDomain is unknown for a client outside the trust domains of the mesh.
	TrustDomain
	Claims
	SourceIP
	RemoteIP
	ServicePort
	ServiceIP
	PodAddress
)

// All yields each fact of s.
func (s Set) All() iter.Seq[Set] {
	return func(yield func(Set) bool) {
		for fact := Method; fact <= s; fact <<= 1 {
			if s&fact != 0 && !yield(fact) {
				return
			}
		}
	}
}
