package telemetry

// A DryRunDenial says why a request or TCP session would be denied if the dry-run
// policies were enforced. It is immutable, so a consumer of the record may retain it.
type DryRunDenial struct {
	// Policy, Rule and Action are as in a [Verdict].
	Policy string `json:"policy"`
	Rule   string `json:"rule,omitempty"`
	Action string `json:"action"`
	// Unmatched names the first few dry-run ALLOW policies, if the request matches none.
	Unmatched []string `json:"unmatched,omitempty"`
	// Reason explains the decision. It has values of the request only if IsSampled is true.
	Reason string `json:"reason"`
	// Version identifies the rules that decided, within this process.
	Version uint64 `json:"-"`
	// IsSampled reports whether the request is within the rate at which would-be denials
	// are explained and kept.
	IsSampled bool `json:"-"`
}

// WouldBeDenied reports whether enforcing the dry-run policies would deny a request or
// TCP session that no policy has denied.
func (r *Record) WouldBeDenied() bool { return r.Authz.DryRun != nil && !r.Denied() }
