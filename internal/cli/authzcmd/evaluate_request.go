package authzcmd

import (
	"errors"
	"fmt"
	"math"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/x/jwtsim"
	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
	"github.com/gowaypoint/gowaypoint/authz/x/reasontext"
	"github.com/gowaypoint/gowaypoint/internal/cli/complete"
)

// A checker holds the flags and state of one run of "waypoint authz check" or
// "waypoint authz explain": the input, the target and the request to evaluate.
type checker struct {
	input             inputFlags
	proxy             proxyFlags
	request           requestFlags
	outputFormat      string
	maxExplainedRules int // rules to explain per action; 0 for all
	// nearestSet is true if the user passed --nearest, which then also limits
	// actions with few rules.
	nearestSet   bool
	manifests    *manifest.Set
	authzContext *proxyAuthzConfig
	// fromGateway is true if the client is a gateway whose identity is unknown.
	fromGateway bool
}

func (q *checker) register(c *cobra.Command) {
	q.input.register(c)
	q.proxy.register(c)
	q.request.register(c)
	c.Flags().StringVarP(&q.outputFormat, "output", "o", "text", "output format: text or json")
	complete.FlagValues(c, "output", "text", "json")
	c.Flags().IntVar(&q.maxExplainedRules, "nearest", defaultMaxExplainedRules,
		"number of rules to explain for each action, such as DENY, "+
			"best matches first; 0 shows all. Without this flag, an action with up to 20 rules is shown in full")
}

// These limits shorten the output of "waypoint authz explain". If an action
// such as ALLOW has more than maxRulesShownInFull rules, only the
// defaultMaxExplainedRules rules that come closest to matching are shown by
// default.
const (
	maxRulesShownInFull      = 20 // about two screens
	defaultMaxExplainedRules = 5
)

// maxRulesShownPerAction returns the maximum number of policy rules that
// "waypoint authz explain" shows for each action, such as ALLOW or DENY.
func (q *checker) maxRulesShownPerAction() int {
	maxRules := 0
	for i := range q.authzContext.authzChain {
		maxRules = max(maxRules, q.authzContext.authzChain[i].Shadow.Len(), q.authzContext.authzChain[i].Enforced.Len())
	}
	if q.maxExplainedRules == 0 || maxRules <= maxRulesShownInFull && !q.nearestSet {
		return math.MaxInt
	}
	return q.maxExplainedRules
}

// evaluate loads the manifests and evaluates the request against their
// policies. It returns the overall result, and a decision for each sequence of
// proxies that the request may pass through.
func (q *checker) evaluate(c *cobra.Command) (*checkResult, []proxyChainResult, error) {
	if q.outputFormat != "text" && q.outputFormat != "json" {
		return nil, nil, fmt.Errorf("invalid --output %q: must be text or json", q.outputFormat)
	}
	q.nearestSet = c.Flags().Changed("nearest")
	if q.maxExplainedRules < 0 {
		return nil, nil, fmt.Errorf("invalid --nearest %d: must be at least 1, or 0 for all rules", q.maxExplainedRules)
	}
	err := errors.Join(q.request.parseRequest(c, q.proxy.TCP), q.proxy.targetFlags.parseIstioVersion())
	if err != nil {
		return nil, nil, err
	}
	q.proxy.hasHTTPOnlyFlag = slices.ContainsFunc(httpOnlyFlagNames, c.Flags().Changed)
	if q.manifests == nil {
		if q.manifests, err = q.input.loadChecked(c); err != nil {
			return nil, nil, err
		}
	}
	q.proxy.Namespace = q.input.namespace
	q.request.ClientIdentity = q.manifests.ExpandClient(q.request.ClientIdentity, q.proxy.TrustDomains)
	var out *checkResult
	var all []proxyChainResult
	if len(q.manifests.FilterChains) > 0 || q.proxy.filterChainName != "" {
		if all, err = q.evaluateConfigDumpChains(c); err == nil {
			out = mergeDecisions(all, false)
		}
	} else {
		out, all, err = q.evaluateProxyPaths(c)
	}
	if err != nil {
		return nil, nil, err
	}
	if target := all[0].finalDecision().request.authzContext.target; target != nil {
		notes, err := q.describeURLRewritesAtGateways(c, target.Object)
		if err != nil {
			return nil, nil, err
		}
		out.Notes = append(out.Notes, notes...)
		out.applySkipped(q.manifests, target)
	}
	return out, all, nil
}

// evaluateConfigDumpChains evaluates the request against the selected filter
// chain of a config_dump. If several chains have the same name, it returns the
// result of the first, or an error if their decisions differ.
func (q *checker) evaluateConfigDumpChains(c *cobra.Command) ([]proxyChainResult, error) {
	subjects, err := q.proxy.configsFromDump(q.manifests, q.request.Port)
	if err != nil {
		return nil, err
	}
	var first *proxyDecision
	var names []string
	same := true
	for _, s := range subjects {
		a := &proxyDecision{request: *q}
		a.request.authzContext, a.request.request.Port, a.request.request.IsTCPConnection = s,
			s.destinationPort, s.isTCP
		if a.checkResult, err = a.request.evaluateChain(c); err != nil {
			return nil, err
		}
		if first == nil {
			first = a
		}
		same = same && a.Decision == first.Decision && a.Reason == first.Reason &&
			reflect.DeepEqual(a.CustomPolicy, first.CustomPolicy)
		names = append(names, chainNameWithLocation(s.dumpChain))
	}
	if !same {
		return nil, ambiguousChainError(names)
	}
	if len(subjects) > 1 {
		first.Notes = append(first.Notes, fmt.Sprintf("%d filter chains are named %s, and the decision is the same "+
			"for all of them", len(subjects), first.request.authzContext.dumpChain))
	}
	return []proxyChainResult{{proxyDecisions: []*proxyDecision{first}}}, nil
}

const nulInPathReason = "the path contains a NUL byte, so the request is rejected before policies are evaluated"

// newUndecidedResult returns a result in which the target, the notes and the
// warnings are set, but not the decision.
func (q *checker) newUndecidedResult() *checkResult {
	s := q.authzContext
	out := &checkResult{Target: s.describeTarget(), Notes: s.notes, Warnings: q.request.requestWarnings()}
	if s.servicePort != 0 {
		out.Notes = append(out.Notes, s.warningsForUnknownServicePort(s.servicePort)...)
	}
	return out
}

// evaluateChain evaluates the request against a single filter chain instead of
// a sequence of proxies. The chain is either one from a config_dump, or the
// empty chain that is used when no proxy enforces a policy.
func (q *checker) evaluateChain(c *cobra.Command) (*checkResult, error) {
	s, out := q.authzContext, q.newUndecidedResult()
	rejected, err := q.simulateJWTFilter(out)
	if err != nil {
		return nil, err
	}
	request, err := q.request.ToAuthzRequest(s.normalization)
	switch {
	case errors.Is(err, query.ErrInvalidPath):
		out.setRejected(400, nulInPathReason)
		return out, nil
	case err != nil:
		return nil, err
	}
	out.Request = q.describeRequest(request)
	if !rejected {
		q.describeDecision(c, out, request)
	}
	return out, nil
}

// describeDecision evaluates request against one proxy's compiled policies and
// stores the decision in out. It also adds the reasons for the decision, the
// dry-run result, and warnings such as a possible path bypass.
func (q *checker) describeDecision(c *cobra.Command, out *checkResult, request *authz.Request) {
	s := q.authzContext
	x := s.authzChain.ExplainTop(request, q.maxRulesShownPerAction())
	s.copyDecisionToResult(out, &x)
	// The dry-run ALLOW policies add to the enforced ones, and lose to a DENY.
	if v := s.authzChain.DecideAsEnforced(request); out.DryRunAllowResult != nil &&
		v.Action == authz.Allow && v.Stage >= 0 {
		out.DryRunAllowResult = s.newDryRunResult(&v.Decision)
	}
	q.addPathBypassWarning(out)
	out.Notes = append(out.Notes, q.missingAttributeNotes(c, &x)...)
	out.Warnings = append(out.Warnings, warningsForNearlyMatchedRules(&x)...)
}

// deniedByDryRun reports whether the request would be denied if the dry-run
// policies were enforced.
func (out *checkResult) deniedByDryRun() bool {
	return out.DryRunDenyResult != nil && out.DryRunDenyResult.Decision == "DENY" ||
		out.DryRunAllowResult != nil && out.DryRunAllowResult.Decision == "DENY"
}

func (out *checkResult) setRejected(status int, because string) {
	out.Decision, out.HTTPStatus, out.Reason = "DENY", status, because
}

// simulateJWTFilter simulates the JWT filter and sets the request's claims. It
// reports whether the filter would reject the request, in which case it records
// the rejection in out.
func (q *checker) simulateJWTFilter(out *checkResult) (rejected bool, err error) {
	var rules []jwtsim.JWTRuleSettings
	// No proxy here sees HTTP or tokens.
	if q.authzContext.noProxyEvaluatesRequest || q.authzContext.isZtunnel() || q.request.IsTCPConnection {
		q.request.Claims = nil
		return false, nil
	}
	if q.authzContext.target != nil {
		rules = jwtsim.JWTRulesForTarget(q.manifests, q.authzContext.target)
	}
	if q.request.token == "" {
		var readers []jwtsim.JWTRuleSettings
		q.request.token, readers, err = jwtsim.ExtractToken(&q.request.Query, rules)
		if errors.Is(err, jwtsim.ErrSeveralTokens) {
			return false, err
		}
		if readers != nil {
			// Only the rules that read the token's location can accept it.
			rules = jwtsim.Restrict(rules, readers)
		}
		if err != nil {
			out.setRejected(401, err.Error()+"; the request is rejected before policies are evaluated")
			return true, nil //nolint:nilerr // a rejection is a result, not an error
		}
	}
	if q.request.token == "" {
		if name := jwtsim.FindTokenHeader(&q.request.Query); name != "" {
			out.Notes = append(out.Notes, fmt.Sprintf("the header %s contains a token, but no RequestAuthentication "+
				"in the input reads that header, so policies see no claims (use --jwt to supply them)", name))
		}
		cause := jwtsim.MissingTokenReason(&q.request.Query, rules)
		if cause != "" {
			out.setRejected(401, cause+"; the request is rejected before policies are evaluated")
		}
		return cause != "", nil
	}
	t, err := jwtsim.ReadToken(q.request.token)
	if err != nil {
		return false, err
	}
	if q.authzContext.target != nil && !jwtsim.VerifiesTokens(q.manifests, rules) {
		out.Notes = append(out.Notes, "the token is ignored because no RequestAuthentication in the input applies to "+
			"this target; add the Service or Gateway to its targetRefs")
		return false, nil
	}
	if t.DecodeErr != nil && len(rules) == 0 {
		return false, fmt.Errorf("--jwt: the token cannot be decoded: %w", t.DecodeErr)
	}
	if t.IsEncodedJWT {
		out.Notes = append(out.Notes, "the token's signature was not verified")
	}
	if len(rules) == 0 {
		out.Notes = append(out.Notes, "the claims are assumed to be verified because the input has no "+
			"RequestAuthentication for this target; if the mesh has none either, policies see no token")
	}
	claims, status, cause := jwtsim.Authenticate(t, rules, time.Now())
	if status != 0 {
		out.setRejected(status, cause+"; the request is rejected before policies are evaluated")
		return true, nil
	}
	q.request.Claims = claims
	return false, nil
}

func (s *proxyAuthzConfig) describeTarget() targetInfo {
	i := targetInfo{Protocol: "HTTP", PathNormalization: s.pathNormalization}
	if s.isTCP {
		i.Protocol, i.PathNormalization = "TCP", ""
	}
	if s.dumpChain != nil {
		i.FilterChainName = s.dumpChain.String()
		return i
	}
	i.ResourceName = manifest.ObjectName(s.target.Object)
	if g := s.target.Gateway; g.Name != "" {
		i.Waypoint = g.Namespace + "/" + g.Name
	}
	return i
}

func (q *checker) describeRequest(r *authz.Request) requestInfo {
	i := requestInfo{SourceIdentity: q.request.Identity(), Port: q.request.Port, SNI: q.request.ServerName}
	if r.SourceIP.IsValid() {
		i.SourceIP = r.SourceIP.String()
	}
	if r.RemoteIP.IsValid() && r.RemoteIP != r.SourceIP {
		i.RemoteIP = r.RemoteIP.String()
	}
	if q.request.DestinationIP.IsValid() {
		i.DestIP = q.request.DestinationIP.String()
	}
	if !r.HTTP {
		return i
	}
	i.Method, i.Host, i.Path, i.Scheme, i.Claims = r.Method, r.Authority, r.Path, r.Scheme, q.request.Claims
	if q.request.Path != r.Path {
		i.RawPath = q.request.Path
	}
	for _, h := range q.request.Headers {
		i.Headers = append(i.Headers, h.Name+": "+h.Value)
	}
	return i
}

// copyDecisionToResult copies the filter chain's decision from the explanation
// x into the result out, along with the policies that caused it.
func (s *proxyAuthzConfig) copyDecisionToResult(out *checkResult, x *authz.ChainExplanation) {
	v := &x.Verdict
	out.Decision, out.ResponseCodeDetails = "ALLOW", v.Details
	if !v.Allowed {
		out.Decision = "DENY"
		if !s.isTCP {
			out.HTTPStatus = 403
		}
	}
	if v.Policy != "" {
		out.DecidingPolicy = s.newPolicyRef(v.Policy, v.Source, actionName(v.Action))
	}
	if c := v.Custom; c != nil {
		out.CustomPolicy = s.newPolicyRef(c.Policy, c.Source, "CUSTOM")
		// Before istiod 1.30, rule names do not include the provider, but the
		// stage may.
		for _, stage := range x.Stages {
			if out.CustomPolicy.ExtensionProvider == "" && stage.Provider != "" && stage.Shadow != nil &&
				stage.Shadow.Decision.Policy == c.Policy {
				out.CustomPolicy.ExtensionProvider = stage.Provider
			}
		}
	}
	if a := v.Audit; a != nil {
		out.AuditPolicy = s.newPolicyRef(a.Policy, a.Source, "AUDIT")
	}
	out.DryRunDenyResult, out.DryRunAllowResult = s.newDryRunResult(v.DryRunDeny), s.newDryRunResult(v.DryRunAllow)
	var rules int
	if v.Stage >= 0 {
		rules = s.authzChain[v.Stage].Enforced.Len()
		out.ClosestAllowRule = s.closestAllowRule(x.Stages[v.Stage].Enforced)
	}
	out.Reason = decisionReason(out, v, rules)
}

func decisionReason(out *checkResult, v *authz.Verdict, rules int) string {
	switch {
	case v.Policy != "" && strings.HasSuffix(v.Policy, "-deny-due-to-bad-CUSTOM-action"):
		out.DecidingPolicy.Action = "CUSTOM"
		return out.DecidingPolicy.String() +
			" matches, and denies the request because its extension provider is missing or " +
			"invalid"
	case v.Policy != "":
		return "policy " + out.DecidingPolicy.shortString() + " matches"
	case v.Stage < 0:
		return "no policy applies to " + out.Target.describe() + ", so every request is allowed"
	case v.Allowed:
		return "no DENY policy matches, and there is no ALLOW policy"
	case rules == 0:
		return "an ALLOW policy applies, but none of its rules can match this connection"
	case rules == 1 && out.ClosestAllowRule.isForPolicyWithoutRules():
		return "the only ALLOW policy has no rules, so it allows nothing"
	case rules == 1:
		return "the only ALLOW rule does not match"
	}
	return fmt.Sprintf("none of the %d ALLOW rules matches", rules)
}

func (s *proxyAuthzConfig) newDryRunResult(d *authz.Decision) *dryRunResult {
	if d == nil {
		return nil
	}
	out := &dryRunResult{Decision: "ALLOW"}
	if !d.Allowed {
		out.Decision = "DENY"
	}
	if d.Policy != "" {
		out.Policy = s.newPolicyRef(d.Policy, d.Source, actionName(d.Action))
	}
	return out
}

func (s *proxyAuthzConfig) closestAllowRule(x *authz.Explanation) *ruleResult {
	if x == nil || x.Nearest < 0 || x.Decision.Allowed {
		return nil
	}
	r := s.ruleResultFromExplanation(&x.Policies[x.Nearest])
	return &r
}

func (s *proxyAuthzConfig) ruleResultFromExplanation(p *authz.PolicyExplanation) ruleResult {
	return ruleResult{
		policyRef: *s.newPolicyRef(p.Policy, p.Source, actionName(p.Action)), Matched: p.Matched,
		Reasons: s.convertMatchReasons(p.Source, p.Reasons),
	}
}

// warningsForUnknownServicePort returns a note if the target is a Service in
// the input that does not have the given port.
func (s *proxyAuthzConfig) warningsForUnknownServicePort(port uint16) []string {
	if _, known := s.manifests.FindServicePort(s.target.Object, port); known {
		return nil
	}
	for _, svc := range s.manifests.Mesh.Services {
		if svc.Object == s.target.Object && len(svc.Ports) > 0 {
			return []string{
				fmt.Sprintf("%s has no port %d, so clients cannot connect to it",
					manifest.ObjectName(svc.Object), port),
			}
		}
	}
	return nil
}

// missingAttributeNotes returns a note that lists the request attributes that
// the policies use but the user did not specify. It returns nil if there are
// none.
func (q *checker) missingAttributeNotes(c *cobra.Command, x *authz.ChainExplanation) []string {
	var names, flags []string
	unknown := false
	note := func(e *authz.Explanation) {
		if e == nil {
			return
		}
		for _, v := range e.Values {
			flag := flagForAttribute(v.Attribute)
			if v.Value != "absent" && v.Value != "unknown" && v.Value != `""` || flag == "" ||
				slices.Contains(flags, flag) ||
				c.Flags().Changed(strings.TrimPrefix(flag, "--")) {
				continue
			}
			names, flags = append(names, reasontext.AttributeName(v.Attribute)), append(flags, flag)
			unknown = unknown || v.Value == "unknown"
		}
	}
	for i := range x.Stages {
		note(x.Stages[i].Shadow)
		note(x.Stages[i].Enforced)
	}
	if len(names) == 0 {
		return nil
	}
	text := fmt.Sprintf("the policies use attributes that you did not specify (%s), so they are treated as missing; "+
		"set them with %s", strings.Join(names, ", "), strings.Join(flags, ", "))
	if unknown {
		text += "; an unknown address or port matches every DENY rule and no ALLOW rule"
	}
	return []string{text}
}

// hintListingOtherPolicyTargets returns a phrase that lists other resources to
// which the loaded policies apply, as a hint for a user who mistyped --for. It
// returns "" if there are none.
func (s *proxyAuthzConfig) hintListingOtherPolicyTargets() string {
	var names []string
	for _, o := range s.manifests.CandidateTargets() {
		if o != s.target.Object {
			names = append(names, manifest.ObjectName(o))
		}
	}
	if len(names) > maxListedItems {
		names = append(names[:maxListedItems], fmt.Sprintf("%d more", len(names)-maxListedItems))
	}
	if len(names) == 0 {
		return ""
	}
	return ", such as " + strings.Join(names, ", ")
}

// describePolicy returns the name of a policy, followed by its file and line if
// the policy is in the input.
func (s *proxyAuthzConfig) describePolicy(namespace, name string) string {
	text := "policy " + namespace + "/" + name
	if p := s.manifests.Policy(namespace, name); p != nil {
		text += " (" + p.FieldLocation("").String() + ")"
	}
	return text
}
