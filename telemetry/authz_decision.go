package telemetry

import "google.golang.org/protobuf/types/known/structpb"

// AuthzNamespace is the dynamic metadata namespace that exposes the
// authorization decision for a request or TCP session to logs, for example as
// %DYNAMIC_METADATA(authz:reason)%. Its keys are policy, rule, action, result
// and reason. Envoy has no such namespace.
const AuthzNamespace = "authz"

// A Verdict is an authorization decision, with the policy and rule that made it
// or the fact that no policy matched. Verdicts are created when the policies
// are compiled and are immutable.
type Verdict struct {
	// Policy is the matching AuthorizationPolicy, as "namespace/name". If the
	// policy's name in the xDS configuration is not in istiod's format, Policy
	// is that name unchanged. It is [NoPolicy] if no policy matched.
	Policy string
	// Rule is the index of the matching rule within the policy. It is empty if
	// no rule matched or the index is unknown.
	Rule string
	// Action is the action of the evaluated policies: ALLOW, DENY or LOG.
	Action string
	// Allowed reports whether the request or connection is allowed.
	Allowed bool
	// ExplainArgs describes a denied request as arguments of "waypoint authz
	// explain", quoted for a POSIX shell. It is set only in that request's own copy
	// of the Verdict, which keeps the Record of every other request small.
	ExplainArgs string
	// LiftedBy names the settings of the proxy with which the policies would allow a
	// denied request, separated by commas. It is set like ExplainArgs.
	LiftedBy string
}

// NoPolicy is the value of Verdict.Policy when no policy matched. Envoy uses
// the same string in its response code details.
const NoPolicy = "none"

// TCPDenialHint follows the reason for a connection that an ALLOW or DENY
// policy denied. It explains why a policy with HTTP conditions can deny all
// connections to a TCP port. istiod drops such rules from ALLOW policies, and
// keeps them without their HTTP conditions in DENY policies.
const TCPDenialHint = "; the port is treated as TCP, so policies cannot match methods, paths or headers"

// Reason returns a sentence that names the policy and rule that matched, or
// states that no policy matched. The sentence contains no values from the
// request.
func (v *Verdict) Reason() string {
	switch {
	case v.Policy == NoPolicy:
		return "no " + v.Action + " policy matches"
	case v.Rule == "":
		return v.Action + " policy " + v.Policy + " matches"
	}
	return v.Action + " policy " + v.Policy + " rules[" + v.Rule + "] matches"
}

// Authz is the result of evaluating the authorization policies for a request or
// TCP session. The zero value means that no policy was evaluated.
type Authz struct {
	*Verdict
	// Detail explains the decision, including the relevant values from the
	// request. It is set for denied requests, unless there was no time to
	// compute it. For allowed requests it is set only if Record.Wanted includes
	// [WantReasons].
	Detail string
	// DryRun is set if a dry-run policy would deny the request. Verdict may be nil then.
	DryRun *DryRunDenial
}

// Reason returns a sentence that explains the decision. It returns a.Detail if
// that is set, and the result of [Verdict.Reason] otherwise. It returns "" if
// no policy was evaluated.
func (a *Authz) Reason() string {
	if a.Detail == "" && a.Verdict != nil {
		return a.Verdict.Reason()
	}
	return a.Detail
}

// Result returns "allowed" or "denied".
func (v *Verdict) Result() string {
	if v.Allowed {
		return "allowed"
	}
	return "denied"
}

// Field returns one detail of the authorization decision, selected by name,
// such as "policy", "rule", "action" or "result". These names are the keys of
// the dynamic metadata in [AuthzNamespace]. Field returns "" if the name is
// unknown or the detail has no value.
func (a *Authz) Field(name string) string {
	if a.Verdict == nil {
		return ""
	}
	switch name {
	case "policy":
		return a.Policy
	case "rule":
		return a.Rule
	case "action":
		return a.Action
	case "result":
		return a.Result()
	case "reason":
		return a.Reason()
	}
	return ""
}

// Struct returns the [AuthzNamespace] metadata as a protobuf struct. It returns
// nil if no policy was evaluated.
func (a *Authz) Struct() *structpb.Struct {
	if a.Verdict == nil {
		return nil
	}
	s := &structpb.Struct{Fields: map[string]*structpb.Value{}}
	for _, name := range [...]string{"policy", "rule", "action", "result", "reason"} {
		if v := a.Field(name); v != "" {
			s.Fields[name] = structpb.NewStringValue(v)
		}
	}
	return s
}

// Details is a bit set that selects optional [Record] data, such as the
// explanation of an authorization decision. That data is too expensive to
// collect for every request. It is collected only if a log format or an
// exported span requires it.
type Details uint8

// These bits select the optional data in a [Details] set.
const (
	// WantReasons requests Authz.Detail for allowed requests too.
	WantReasons Details = 1 << iota
	// WantPolicyTime requests Timing.PolicyStart and Timing.PolicyEnd.
	WantPolicyTime
)
