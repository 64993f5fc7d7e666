package authzcmd

import (
	"fmt"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/reasontext"
)

// A checkResult is the result of "waypoint authz check" and "waypoint authz
// explain", and defines their JSON output. The JSON form is documented in
// docs/reference/policy-json-output.md. Its keys may be added to, but not
// renamed or removed.
type checkResult struct {
	// Decision is ALLOW, DENY or DEPENDS. It is DEPENDS if the input is not
	// enough to decide, for example because it does not show which proxies
	// enforce the policies.
	Decision string `json:"verdict"`
	// Reason explains the decision in one sentence.
	Reason string `json:"because"`
	// HTTPStatus is the HTTP status with which the request is denied or
	// rejected. It is 0 for a denied TCP connection, which is closed instead.
	HTTPStatus int `json:"status,omitempty"`
	// ResponseCodeDetails is the response code details or the connection
	// termination details that the proxy logs.
	ResponseCodeDetails string `json:"details,omitempty"`
	// DecidingPolicy is the rule that made the decision, or nil if no rule
	// matched.
	DecidingPolicy *policyRef `json:"policy,omitempty"`
	// ClosestAllowRule is the rule that is closest to allowing the request, if
	// no ALLOW rule matches.
	ClosestAllowRule *ruleResult `json:"nearest,omitempty"`
	// CustomPolicy is the matching CUSTOM rule, if any. Its extension provider
	// makes the final decision, so ALLOW then means only that the other
	// policies allow the request.
	CustomPolicy *policyRef `json:"custom,omitempty"`
	AuditPolicy  *policyRef `json:"audit,omitempty"`
	// DryRunDenyResult and DryRunAllowResult are the decisions of the DENY and ALLOW
	// steps if their dry-run policies were enforced.
	DryRunDenyResult  *dryRunResult `json:"dryRunDeny,omitempty"`
	DryRunAllowResult *dryRunResult `json:"dryRunAllow,omitempty"`
	Target            targetInfo    `json:"for"`
	Request           requestInfo   `json:"request"`
	Warnings          []string      `json:"warnings,omitempty"`
	Notes             []string      `json:"notes,omitempty"`
	// SkippedFiles is the relevant input that could not be evaluated.
	SkippedFiles skippedFiles `json:"skippedInput,omitempty"`
	// Unknowns lists the objects that could change the decision, but whose effect
	// is not predicted.
	Unknowns []unknownObject `json:"notEvaluated,omitempty"`
	// DecidingProxy is the proxy that makes the decision. It is nil if that is
	// the waypoint named in Target.
	DecidingProxy *proxySummary `json:"by,omitempty"`
	// PossibleDecisions lists the decision for each case that the input leaves
	// open.
	PossibleDecisions []conditionalDecision `json:"possibilities,omitempty"`
	// dependsOnRelease is true if those cases are patch releases of Istio. The details
	// about each proxy then hold for only one of them.
	dependsOnRelease bool

	// Only "waypoint authz explain" sets the remaining fields. ResultsPerProxy has the
	// result at each proxy on the path, if there are several.
	ResultsPerProxy []proxyResult        `json:"way,omitempty"`
	Actions         []policyActionResult `json:"stages,omitempty"`
	// UnappliedPolicies lists the policies, or single rules of policies, that
	// do not apply to the request.
	UnappliedPolicies []inapplicablePolicy      `json:"notEnforcedHere,omitempty"`
	Enforcement       []policyEnforcementReport `json:"enforcement,omitempty"`
}

// An unknownObject is the JSON form of a [manifest.Unknown].
type unknownObject struct {
	Object string `json:"object"`
	File   string `json:"file"`
	Line   int    `json:"line,omitempty"`
	Reason string `json:"reason"`
}

// undeterminedDecisionLabel is the authorization decision that is reported when
// the manifests are not enough to choose between ALLOW and DENY.
const undeterminedDecisionLabel = "DEPENDS"

// A proxySummary identifies a proxy that evaluates the request.
type proxySummary struct {
	Kind string `json:"kind"` // waypoint, ztunnel, sidecar or gateway
	// Name is the name of the gateway, or of the workload that the ztunnel or
	// sidecar serves.
	Name           string `json:"name"`
	ClientIdentity string `json:"client,omitempty"`
}

// A conditionalDecision is an authorization decision that applies only under a
// stated condition. It is used when the manifests are not enough to determine
// whether that condition is true.
type conditionalDecision struct {
	AppliesWhen       string        `json:"when"` // the case in which Decision applies
	Decision          string        `json:"verdict"`
	Reason            string        `json:"because"`
	DecidingPolicy    *policyRef    `json:"policy,omitempty"`
	NearestAllow      *ruleResult   `json:"nearest,omitempty"`
	CustomPolicy      *policyRef    `json:"custom,omitempty"`
	ProxyThatDecided  *proxySummary `json:"by,omitempty"`
	ResultAtEachProxy []proxyResult `json:"way,omitempty"`
}

// A proxyResult is the decision of one proxy on the request path. For a proxy
// after a denial, it is the decision that the proxy would have made.
type proxyResult struct {
	Proxy            proxySummary         `json:"by"`
	Decision         string               `json:"verdict"`
	Reason           string               `json:"because"`
	Request          requestInfo          `json:"request"` // as this proxy sees it
	ResultsPerAction []policyActionResult `json:"stages,omitempty"`
}

// A policyRef identifies a rule of a policy and its location in the input.
type policyRef struct {
	Action    string `json:"action"`
	Namespace string `json:"namespace,omitempty"`
	// Name is the policy's name, or Envoy's name for the RBAC rule if istiod
	// did not generate the rule.
	Name              string `json:"name"`
	Rule              string `json:"rule,omitempty"` // such as "rules[0]"
	ExtensionProvider string `json:"provider,omitempty"`
	File              string `json:"file,omitempty"`
	Line              int    `json:"line,omitempty"`
}

// String returns a description such as "ALLOW policy shop/get, rules[0]
// (policies.yaml:12)".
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
		s += " (" + manifest.SourceLocation{File: p.File, Line: p.Line}.String() + ")"
	}
	return s
}

type dryRunResult struct {
	Decision string     `json:"verdict"`
	Policy   *policyRef `json:"policy,omitempty"`
}

type targetInfo struct {
	ResourceName      string `json:"target,omitempty"` // such as Service/shop/cart
	Waypoint          string `json:"waypoint,omitempty"`
	FilterChainName   string `json:"chain,omitempty"` // filter chain name from a config_dump
	Protocol          string `json:"protocol"`        // HTTP or TCP
	PathNormalization string `json:"pathNormalization,omitempty"`
}

// A requestInfo describes the request as the policies see it.
type requestInfo struct {
	SourceIdentity string `json:"source,omitempty"`
	Method         string `json:"method,omitempty"`
	Host           string `json:"host,omitempty"`
	Path           string `json:"path,omitempty"`
	// The path as sent, if different from Path.
	RawPath  string         `json:"rawPath,omitempty"`
	Scheme   string         `json:"scheme,omitempty"`
	Headers  []string       `json:"headers,omitempty"`
	Port     uint16         `json:"port,omitempty"`
	SourceIP string         `json:"sourceIp,omitempty"`
	RemoteIP string         `json:"remoteIp,omitempty"`
	DestIP   string         `json:"destinationIp,omitempty"`
	SNI      string         `json:"sni,omitempty"`
	Claims   map[string]any `json:"claims,omitempty"`
}

// A policyActionResult is the result of evaluating all policies that have one
// action, such as DENY or ALLOW. Results are listed in the order in which a
// waypoint evaluates the actions.
type policyActionResult struct {
	Action            string       `json:"action"`
	ExtensionProvider string       `json:"provider,omitempty"`
	IsDryRun          bool         `json:"dryRun,omitempty"`
	Outcome           string       `json:"outcome"`
	ReachedByRequest  bool         `json:"reached"`
	RuleResults       []ruleResult `json:"policies"`
	// NumRulesNotShown is the number of rules that --nearest leaves out of
	// Policies.
	NumRulesNotShown int `json:"omitted,omitempty"`
}

type ruleResult struct {
	policyRef
	Matched             bool              `json:"matched"`
	IsClosestToMatching bool              `json:"nearest,omitempty"`
	Reasons             []conditionResult `json:"reasons,omitempty"`

	// tied lists the rules that explain the denial just as well as this one,
	// and omittedTies counts further ones. Only text output shows them.
	tied        []ruleResult
	omittedTies int
	unrelated   bool // no rule is about the request, not even the closest one
}

// A conditionResult explains why a request did or did not match one condition
// of an AuthorizationPolicy rule. It holds the request attribute, its expected
// and actual values, and the policy fields that define the condition.
//
// If AnyOf is set, the conditionResult is a choice instead. Each element of
// AnyOf is a group of conditions, and meeting all conditions of one group is
// enough.
type conditionResult struct {
	Attribute     string `json:"attribute,omitempty"`
	ExpectedValue string `json:"wanted,omitempty"`
	ActualValue   string `json:"got,omitempty"`
	// RuleFieldPaths are the rule's fields that define the condition, such as
	// to[0].operation.methods.
	RuleFieldPaths []string            `json:"fields,omitempty"`
	Line           int                 `json:"line,omitempty"`
	AnyOf          [][]conditionResult `json:"anyOf,omitempty"`

	lacksToken bool // see [reasontext.LacksToken]
}

type inapplicablePolicy struct {
	Namespace string `json:"namespace"`
	Name      string `json:"name"`
	Reason    string `json:"why"`
	File      string `json:"file,omitempty"`
	Line      int    `json:"line,omitempty"`
}

// actionName returns the AuthorizationPolicy name of the action a. Envoy's LOG
// action is called AUDIT.
func actionName(a authz.Action) string {
	if a == authz.Log {
		return "AUDIT"
	}
	return a.String()
}

// newPolicyRef describes the AuthorizationPolicy rule behind an Envoy RBAC
// policy, including its location in the manifests if known. name is the RBAC
// policy's name, and source is the namespace, name and rule index parsed from
// it. If source is zero, the result holds only name and action.
func (ac *proxyAuthzConfig) newPolicyRef(name string, source authz.Source, action string) *policyRef {
	if source.IsZero() {
		return &policyRef{Action: action, Name: name}
	}
	p := &policyRef{
		Action:            action,
		Namespace:         source.Namespace,
		Name:              source.Name,
		Rule:              fmt.Sprintf("rules[%d]", source.Rule),
		ExtensionProvider: source.Provider,
	}
	if object := ac.manifests.Policy(source.Namespace, source.Name); object != nil {
		field := "spec." + p.Rule
		if len(object.Spec.GetRules()) == 0 {
			p.Rule = ""
			field = "spec"
		}
		place := object.FieldLocation(field)
		p.File = place.File
		p.Line = place.Line
	}
	return p
}

// noRulesPlaceholder is used in the explanation for a policy that has no rules
// and therefore matches nothing. An explanation normally names the request
// attribute that did not match, such as the path. This text is stored in
// conditionResult.Attribute instead.
const noRulesPlaceholder = "the number of rules"

// isForPolicyWithoutRules reports whether r is the result for a policy without
// rules. It returns false if r is nil.
func (r *ruleResult) isForPolicyWithoutRules() bool {
	return r != nil && len(r.Reasons) == 1 && r.Reasons[0].Attribute == noRulesPlaceholder
}

// convertMatchReasons converts the explanations in list from Envoy RBAC terms
// to AuthorizationPolicy terms, for display. Each result also names the policy
// fields that define its condition, such as to[0].operation.methods. source
// identifies the policy rule.
func (ac *proxyAuthzConfig) convertMatchReasons(source authz.Source, list []authz.Reason) []conditionResult {
	var out []conditionResult
	for _, r := range list {
		// istiod translates a policy without rules to one RBAC rule that never
		// matches.
		if r.Attribute == "any" && r.AnyOf == nil {
			return []conditionResult{{Attribute: noRulesPlaceholder, ExpectedValue: "at least 1", ActualValue: "0"}}
		}
		if r.AnyOf != nil {
			var any [][]conditionResult
			for _, alternative := range r.AnyOf {
				any = append(any, ac.convertMatchReasons(source, alternative))
			}
			out = append(out, conditionResult{AnyOf: any, lacksToken: reasontext.LacksToken(&r)})
			continue
		}
		one := conditionResult{
			Attribute:     reasontext.AttributeName(r.Attribute),
			ExpectedValue: reasontext.FormatExpectedValue(r.Attribute, r.Wanted),
			ActualValue:   reasontext.FormatActualValue(r.Attribute, r.Got),
			lacksToken:    reasontext.LacksToken(&r),
		}
		object := ac.manifests.Policy(source.Namespace, source.Name)
		if object != nil && source.Rule < len(object.Spec.GetRules()) {
			one.RuleFieldPaths = fieldPathsForAttribute(object.Spec.GetRules()[source.Rule], one.Attribute,
				one.ExpectedValue)
			if len(one.RuleFieldPaths) > 0 {
				one.Line = object.FieldLocation(fmt.Sprintf("spec.rules[%d].%s", source.Rule,
					one.RuleFieldPaths[0])).Line
			}
		}
		out = append(out, one)
	}
	return out
}
