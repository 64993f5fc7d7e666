package authzcmd

import (
	"fmt"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/reasontext"
)

// result is what check and explain say, and its JSON form (-o json). The form is documented in docs/reference/policy-json-output.md: fields are added,
// not renamed or removed.
type checkResult struct {
	// Verdict is ALLOW, DENY, or DEPENDS where the input leaves open who enforces the policies and that matters.
	Decision string `json:"verdict"`
	// Because is the verdict's reason as a sentence.
	Reason string `json:"because"`
	// Status is the HTTP status of a refusal; 0 for a connection, which is closed.
	Status int `json:"status,omitempty"`
	// Details is what Envoy logs: the response code details, or the connection termination details.
	Details string `json:"details,omitempty"`
	// Policy that decided, if one matched.
	Policy *policyRef `json:"policy,omitempty"`
	// Nearest is the policy that came nearest to allowing a request which none allows.
	ClosestRule *ruleResult `json:"nearest,omitempty"`
	// Custom is the policy that hands the request to an extension provider, which has the last word: ALLOW then means that the
	// other policies have nothing against it.
	CustomPolicy *policyRef `json:"custom,omitempty"`
	AuditPolicy  *policyRef `json:"audit,omitempty"`
	// DryRunDeny and DryRunAllow are the decisions of the DENY and ALLOW steps if their
	// dry-run policies were enforced.
	DryRunDeny  *dryRunResult `json:"dryRunDeny,omitempty"`
	DryRunAllow *dryRunResult `json:"dryRunAllow,omitempty"`
	Target      targetInfo    `json:"for"`
	Request     requestInfo   `json:"request"`
	Warnings    []string      `json:"warnings,omitempty"`
	Notes       []string      `json:"notes,omitempty"`
	// SkippedInput is the relevant input that could not be evaluated.
	SkippedInput skippedInput `json:"skippedInput,omitempty"`
	// By is the proxy that gives the verdict, where it is not the waypoint that For names.
	DecidedBy *proxyInfo `json:"by,omitempty"`
	// Possibilities are the answers to what the input leaves open.
	Possibilities []possibleDecision `json:"possibilities,omitempty"`

	// What follows is said by explain only.
	Proxies     []proxyResult     `json:"way,omitempty"` // all proxies, where there are several
	Stages      []stageResult     `json:"stages,omitempty"`
	NotEnforced []unappliedPolicy `json:"notEnforcedHere,omitempty"` // policies, or parts of them ("rules[0]: …"), that do not count
	Enforcement []enforcement     `json:"enforcement,omitempty"`
}

// depends is the verdict where there is none.
const decisionDepends = "DEPENDS"

// proxyInfo is a proxy that gives a verdict.
type proxyInfo struct {
	Kind   string `json:"kind"`             // waypoint, ztunnel, sidecar or gateway
	Name   string `json:"name"`             // of the gateway, or of the workload whose ztunnel or sidecar it is
	Client string `json:"client,omitempty"` // the identity that it sees
}

// possibility is one of several answers.
type possibleDecision struct {
	Condition   string        `json:"when"` // what has to be so
	Decision    string        `json:"verdict"`
	Reason      string        `json:"because"`
	Policy      *policyRef    `json:"policy,omitempty"`
	ClosestRule *ruleResult   `json:"nearest,omitempty"`
	DecidedBy   *proxyInfo    `json:"by,omitempty"`
	Proxies     []proxyResult `json:"way,omitempty"`
}

// passed is a proxy on the way. One after a refusal says what it would have said.
type proxyResult struct {
	Proxy    proxyInfo     `json:"by"`
	Decision string        `json:"verdict"`
	Reason   string        `json:"because"`
	Request  requestInfo   `json:"request"` // as this proxy sees it
	Stages   []stageResult `json:"stages,omitempty"`
}

// policyRef is a rule of a policy with its place.
type policyRef struct {
	Action    string `json:"action"`
	Namespace string `json:"namespace,omitempty"`
	Name      string `json:"name"`           // Envoy's name of the rule, if it is not one of istiod's
	Rule      string `json:"rule,omitempty"` // "rules[0]"
	Provider  string `json:"provider,omitempty"`
	File      string `json:"file,omitempty"`
	Line      int    `json:"line,omitempty"`
}

// String is such as: ALLOW policy shop/get, rules[0] (policies.yaml:12).
func (p *policyRef) String() string {
	return p.Action + " policy " + p.shortString()
}

func (p *policyRef) shortString() string {
	s := p.Name
	if p.Namespace != "" {
		s = p.Namespace + "/" + s
	}
	if p.Rule != "" {
		s += ", " + p.Rule
	}
	if p.File != "" {
		s += " (" + manifest.Place{File: p.File, Line: p.Line}.String() + ")"
	}
	return s
}

type dryRunResult struct {
	Decision string     `json:"verdict"`
	Policy   *policyRef `json:"policy,omitempty"`
}

type targetInfo struct {
	Target            string `json:"target,omitempty"` // Service/shop/cart
	Waypoint          string `json:"waypoint,omitempty"`
	Chain             string `json:"chain,omitempty"` // of a config_dump
	Protocol          string `json:"protocol"`        // HTTP or TCP
	PathNormalization string `json:"pathNormalization,omitempty"`
}

// requestInfo is the request as policies see it.
type requestInfo struct {
	Source   string         `json:"source,omitempty"`
	Method   string         `json:"method,omitempty"`
	Host     string         `json:"host,omitempty"`
	Path     string         `json:"path,omitempty"`
	RawPath  string         `json:"rawPath,omitempty"` // as it was sent, where that is something else
	Scheme   string         `json:"scheme,omitempty"`
	Headers  []string       `json:"headers,omitempty"`
	Port     uint16         `json:"port,omitempty"`
	SourceIP string         `json:"sourceIp,omitempty"`
	RemoteIP string         `json:"remoteIp,omitempty"`
	DestIP   string         `json:"destinationIp,omitempty"`
	SNI      string         `json:"sni,omitempty"`
	Claims   map[string]any `json:"claims,omitempty"`
}

// stageResult is one step: the policies of one action, in the order in which a waypoint asks.
type stageResult struct {
	Action       string       `json:"action"`
	Provider     string       `json:"provider,omitempty"`
	DryRun       bool         `json:"dryRun,omitempty"`
	Outcome      string       `json:"outcome"`
	Reached      bool         `json:"reached"`
	Policies     []ruleResult `json:"policies"`
	OmittedRules int          `json:"omitted,omitempty"` // rules that are not in Policies; --nearest
}

type ruleResult struct {
	policyRef
	Matched   bool          `json:"matched"`
	IsClosest bool          `json:"nearest,omitempty"`
	Reasons   []matchReason `json:"reasons,omitempty"`
}

// reason is one condition in the words of AuthorizationPolicy, or with AnyOf a choice of which one was enough.
type matchReason struct {
	Attribute string          `json:"attribute,omitempty"`
	Wanted    string          `json:"wanted,omitempty"`
	Got       string          `json:"got,omitempty"`
	Fields    []string        `json:"fields,omitempty"` // of the rule, such as to[0].operation.methods
	Line      int             `json:"line,omitempty"`
	AnyOf     [][]matchReason `json:"anyOf,omitempty"`
}

type unappliedPolicy struct {
	Namespace string `json:"namespace"`
	Name      string `json:"name"`
	Reason    string `json:"why"`
	File      string `json:"file,omitempty"`
	Line      int    `json:"line,omitempty"`
}

// actionName is what users call an action: Envoy's LOG is AUDIT.
func actionName(a authz.Action) string {
	if a == authz.Log {
		return "AUDIT"
	}
	return a.String()
}

// ref finds the policy that a rule's name stands for.
func (s *evalContext) newPolicyRef(name string, source authz.Source, action string) *policyRef {
	if source.IsZero() {
		return &policyRef{Action: action, Name: name}
	}
	p := &policyRef{
		Action: action, Namespace: source.Namespace, Name: source.Name, Rule: fmt.Sprintf("rules[%d]", source.Rule),
		Provider: source.Provider,
	}
	if object := s.set.Policy(source.Namespace, source.Name); object != nil {
		field := "spec." + p.Rule
		if len(object.Spec.GetRules()) == 0 {
			p.Rule, field = "", "spec"
		}
		place := object.PlaceOf(field)
		p.File, p.Line = place.File, place.Line
	}
	return p
}

// ruleCount is the attribute by which a policy without rules does not match.
const ruleCountAttribute = "the number of rules"

// noRules is how text output describes a reason whose attribute is ruleCount.
const noRulesMessage = "the policy has no rules"

// allowsNothing tells a policy without rules; nil is none.
func (p *ruleResult) allowsNothing() bool {
	return p != nil && len(p.Reasons) == 1 && p.Reasons[0].Attribute == ruleCountAttribute
}

// reasons puts reasons into words, with the fields of the rule that they come from.
func (s *evalContext) matchReasons(source authz.Source, list []authz.Reason) []matchReason {
	var out []matchReason
	for _, r := range list {
		if r.Attribute == "any" && r.AnyOf == nil { // istiod makes of a policy without rules one that matches nothing
			return []matchReason{{Attribute: ruleCountAttribute, Wanted: "at least 1", Got: "0"}}
		}
		if r.AnyOf != nil {
			var any [][]matchReason
			for _, alternative := range r.AnyOf {
				any = append(any, s.matchReasons(source, alternative))
			}
			out = append(out, matchReason{AnyOf: any})
			continue
		}
		one := matchReason{
			Attribute: reasontext.AttributeName(r.Attribute), Wanted: reasontext.FormatExpected(r.Attribute, r.Wanted),
			Got: reasontext.FormatActual(r.Attribute, r.Got),
		}
		if object := s.set.Policy(source.Namespace, source.Name); object != nil &&
			source.Rule < len(object.Spec.GetRules()) {
			one.Fields = fieldsForReason(object.Spec.GetRules()[source.Rule], one.Attribute, one.Wanted)
			if len(one.Fields) > 0 {
				one.Line = object.PlaceOf(fmt.Sprintf("spec.rules[%d].%s", source.Rule, one.Fields[0])).Line
			}
		}
		out = append(out, one)
	}
	return out
}
