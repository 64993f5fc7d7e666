// Package setup holds the settings that packages rbac, istio and policyfile give
// to the policy sets that they compile. They are not part of the API of package
// authz.
package setup

// Settings adapt a policy set to the source of its policies. Change them only
// before the set is first used.
type Settings struct {
	// HasTCPRules declares that the set was written for HTTP requests. A TCP
	// connection is then decided as in Istio: a policy that denies or logs loses its
	// conditions on headers, the path and the token, and a policy that allows is
	// ignored if it has any.
	HasTCPRules bool
	// RequiresFacts makes the method, scheme, host, path, headers, identity and claims
	// unknown unless a request sets them. Otherwise, they are absent, which suits
	// the tools that try the missing values themselves.
	RequiresFacts bool
	// UsesPeerIdentity makes the set fall back to the client's certificate if the
	// filter state has no identity. Otherwise, it does so only if the filter state is
	// nil, because Envoy treats the two as independent.
	UsesPeerIdentity bool
	// IsAtPod declares that the policies are those of a pod, and test its address.
	IsAtPod bool
	// TrustDomain is that of the identities that a request gives without one. If it is
	// empty, they are in cluster.local.
	TrustDomain string
	// Positions says where each rule is written. It may be nil.
	Positions map[Rule]Position
	// Mesh is set for the policies of a program that has no proxy in front of it.
	Mesh *Mesh
}

// A Rule has the fields of authz.Source, which this package cannot import.
type Rule struct {
	Namespace, Name string
	Rule            int
	Provider        string
}

// A Position has the fields of authz.Position.
type Position struct {
	File string
	Line int
}

// A Slot holds the settings of a policy set. A struct that embeds it under an
// unexported alias gains no exported fields or methods.
type Slot struct{ settings Settings }

func (s *Slot) setupSlot() *Slot { return s }

// In returns the settings in s.
func In(s *Slot) *Settings { return &s.settings }

// Of returns the settings in the Slot that set embeds. set must not be nil.
func Of(set interface{ setupSlot() *Slot }) *Settings { return In(set.setupSlot()) }
