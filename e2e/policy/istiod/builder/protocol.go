package builder

// A Request asks istiod's code to generate filter chains. It holds a list of
// policy objects and the cases that use them. Cases refer to objects by index,
// so that a few hundred policies are parsed only once for thousands of
// combinations.
type Request struct {
	// Objects holds one AuthorizationPolicy or RequestAuthentication per
	// element, as YAML, oldest first.
	Objects []string
	Cases   []Case
	// Unvalidated accepts objects that fail validation, as istiod does when its
	// webhook is not installed.
	Unvalidated bool
}

// A Case describes one filter chain of one waypoint in one mesh.
type Case struct {
	// Objects holds the indexes in Request.Objects of the objects that exist in
	// the cluster.
	Objects []int
	// Mesh is a MeshConfig as YAML, with settings such as trust domains, the
	// root namespace and extension providers. It is applied on top of Istio's
	// defaults and is not validated.
	Mesh string
	// MultipleProviders is the feature flag
	// PILOT_ENABLE_MULTIPLE_CUSTOM_AUTHZ_PROVIDERS. Releases before 1.30 do
	// not have it.
	MultipleProviders bool
	// Gateway identifies the waypoint.
	Gateway Gateway
	// Service is the service behind the chain. It is nil for the chain that
	// handles workload traffic.
	Service *Service
}

// A Gateway identifies a waypoint by namespace and name.
type Gateway struct{ Namespace, Name string }

// A Service is a Kubernetes Service or, if External is true, a ServiceEntry.
type Service struct {
	Namespace, Name, Hostname string
	External                  bool
}

// A Response holds the filter chains that istiod generated for a [Request], and
// the policy objects that it rejected.
type Response struct {
	// Refused maps the index of each object that istiod rejects to the reason,
	// which is a validation error or a field that this release's API does not
	// have. A case that includes such an object has an empty Chain.
	Refused map[int]string
	// Chains holds the result of each case, in the order of Request.Cases.
	Chains []Chain
}

// A Chain holds the filters that istiod adds to a service's HTTP and TCP filter
// chains, in chain order.
type Chain struct {
	HTTP, TCP []Filter
	// Panic is the value that istiod panicked with, or "" if it did not panic.
	// Some objects cause a panic if they bypass validation.
	Panic string
}

// A Filter is one filter of a chain. Config is its configuration as a
// serialized google.protobuf.Any.
type Filter struct {
	Name   string
	Config []byte
}
