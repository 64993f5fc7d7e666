package problems

// PodIPs takes the place of a host in [Problem.Services] for the requests that are
// addressed to pods.
const PodIPs = "pod IPs"

// A Mistake is one reason why configuration was not applied, in the terms of the
// user who must correct it. It has none of Envoy's names for listeners and filter
// chains, so it is the same for every port and replica that it affects.
type Mistake struct {
	// Source is the object to edit, such as "VirtualService shop/cart". If the
	// configuration does not identify it, Source lists the possible kinds.
	Source string `json:"source"`
	// Rule is set if the source is an HTTPRoute or a GRPCRoute. istiod converts
	// both alike, so only a client of Kubernetes can tell which it is.
	Rule RouteRule `json:"rule,omitzero"`
	// Detail says what is wrong.
	Detail string `json:"detail"`
	// Effect says what clients get now and after a restart. It is a sentence
	// without its period.
	Effect string `json:"effect"`
	// Action says what to do, in full sentences.
	Action string `json:"action"`
	// Unsupported is true if the configuration is valid, but uses a feature that
	// only Envoy has.
	Unsupported bool `json:"unsupported,omitempty"`
}

// A RouteRule identifies a rule of an HTTPRoute or a GRPCRoute.
type RouteRule struct {
	Namespace string `json:"namespace"`
	// Name is the rule's own name, or else NAMESPACE.ROUTE.INDEX.
	Name string `json:"name"`
}

// Summary returns the source and what is wrong with it.
func (m *Mistake) Summary() string { return m.Source + ": " + m.Detail }
