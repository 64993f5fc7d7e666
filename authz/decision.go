package authz

import "strings"

// An Action specifies the effect of a policy set on a request that matches one
// of its policies.
type Action uint8

// These are the actions of Envoy's RBAC filter.
const (
	Allow Action = iota // a request that matches no policy is denied
	Deny                // a request that matches no policy is allowed
	Log                 // nothing is denied; a match is to be logged
)

func (a Action) String() string {
	return [...]string{Allow: "ALLOW", Deny: "DENY", Log: "LOG"}[a]
}

// MarshalText returns the same name as String, so that JSON contains the
// action's name.
func (a Action) MarshalText() ([]byte, error) { return []byte(a.String()), nil }

// A Decision is the result of evaluating a [PolicySet] for a request, including
// the policy that matched. The zero Decision denies.
type Decision struct {
	Allowed bool   `json:"allowed"`
	Action  Action `json:"action"`
	// Policy is the name of the policy that matched, or empty if none did.
	// Without a match, an Allow set denies the request, and a Deny or Log set
	// allows it.
	Policy string `json:"policy,omitempty"`
	// Source identifies the AuthorizationPolicy rule that Policy refers to. It
	// is zero if no policy matched or if the name does not have istiod's
	// format.
	Source Source `json:"source,omitzero"`
	// Details holds the response code details (HTTP) or connection termination
	// details (TCP) of a denial, such as
	// rbac_access_denied_matched_policy[none]. It is empty if the request is
	// allowed.
	Details string `json:"details,omitempty"`
	// Reading is the interpretation of the request that is denied or logged, if the
	// request as it was sent is not. It is otherwise nil. See [Request].CheckReadings
	// and [Request].CheckCallerAddress.
	Reading *Reading `json:"reading,omitempty"`
}

// String returns the decision as a sentence, such as "denied by
// ns[shop]-policy[no-admin]-rule[0]". The result contains no request data.
func (d Decision) String() string {
	switch {
	case d.Policy != "" && d.Action == Log:
		return "allowed, and marked for logging by " + d.Policy
	case d.Policy != "" && d.Allowed:
		return "allowed by " + d.Policy
	case d.Policy != "":
		return "denied by " + d.Policy
	case d.Allowed:
		return "allowed: no DENY policy matched"
	}
	return "denied: no ALLOW policy matched"
}

// denialDetails returns Envoy's response code details for a denial by the named
// policy. White space in the name is replaced with "_", so that log lines keep
// their columns. An empty name, which means that no policy matched, becomes
// "none".
func denialDetails(policy string) string {
	if policy == "" {
		policy = "none"
	}
	name := strings.Map(func(c rune) rune {
		if strings.ContainsRune(" \t\n\v\f\r", c) {
			return '_'
		}
		return c
	}, policy)
	return "rbac_access_denied_matched_policy[" + name + "]"
}
