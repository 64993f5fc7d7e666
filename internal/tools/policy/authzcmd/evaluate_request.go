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
	"github.com/gowaypoint/gowaypoint/authz/x/model/jwtsim"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/notation"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
	"github.com/gowaypoint/gowaypoint/authz/x/reasontext"
	"github.com/gowaypoint/gowaypoint/internal/shared/complete"
)

// A checker holds the flags and state of one run of "waypoint authz check" or
// "waypoint authz explain": the input, the target and the request to evaluate.
type checker struct {
	input             inputFlags
	proxy             proxyFlags
	request           requestFlags
	outputFormat      string
	maxExplainedRules int // rules to explain per action; 0 for all
	// isBrief is true for "check", which leaves a routine note to --verbose.
	isBrief bool
	// nearestSet is true if the user passed --nearest, which then also limits
	// actions with few rules.
	nearestSet   bool
	manifests    *manifest.Set
	authzContext *proxyAuthzConfig
	// fromGateway is true if the client is a gateway whose identity is unknown.
	fromGateway bool
	// clientWorkload is the name of the workload that --source names, if any.
	clientWorkload string
	// clientName is the name in --source, which may be that of one of its pods.
	clientName string
	// verifiedClaims holds the claims of the accepted token, before
	// space-delimited claims are split.
	verifiedClaims map[string]any
}

func (ch *checker) register(c *cobra.Command) {
	ch.input.register(c)
	ch.input.cluster.register(c)
	ch.proxy.register(c)
	ch.request.register(c)
	c.Flags().StringVarP(&ch.outputFormat, "output", "o", "text", "output format: text or json")
	complete.FlagValues(c, "output", "text", "json")
	groupFlags(c)
	c.Flags().IntVar(&ch.maxExplainedRules, "nearest", defaultMaxExplainedRules,
		"number of rules to explain for each action, such as DENY, best matches first; "+
			"0 shows all. Without this flag, an action with up to 20 rules is shown in full")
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
func (ch *checker) maxRulesShownPerAction() int {
	maxRules := 0
	for i := range ch.authzContext.authzChain {
		stage := &ch.authzContext.authzChain[i]
		maxRules = max(maxRules, stage.Shadow.Len(), stage.Enforced.Len())
	}
	if ch.maxExplainedRules == 0 || (maxRules <= maxRulesShownInFull && !ch.nearestSet) {
		return math.MaxInt
	}
	return ch.maxExplainedRules
}

// evaluate loads the manifests and evaluates the request against their
// policies. It returns the overall result, and a decision for each sequence of
// proxies that the request may pass through.
func (ch *checker) evaluate(c *cobra.Command) (*checkResult, []proxyChainResult, error) {
	ch.nearestSet = c.Flags().Changed("nearest")
	if ch.maxExplainedRules < 0 {
		return nil, nil, fmt.Errorf("invalid --nearest %d: must be at least 1, or 0 for all rules", ch.maxExplainedRules)
	}
	err := errors.Join(ch.request.parseRequest(c, ch.proxy.TCP), ch.proxy.targetFlags.parseIstioVersion())
	if err != nil {
		return nil, nil, err
	}
	ch.proxy.hasHTTPOnlyFlag = slices.ContainsFunc(httpOnlyFlagNames, c.Flags().Changed)
	if ch.manifests == nil {
		if ch.manifests, err = ch.input.loadChecked(c); err != nil {
			return nil, nil, err
		}
	}
	ch.proxy.Namespace = ch.input.namespace
	ch.proxy.Version, _ = ch.input.cluster.release(c)
	if err := ch.request.UsePortOf(ch.proxy.TargetName); err != nil {
		return nil, nil, err
	}
	if err := ch.resolveClient(c); err != nil {
		return nil, nil, err
	}
	out, all, err := ch.evaluateWithDoubts(c)
	if err != nil {
		return nil, nil, err
	}
	if target := all[0].finalDecision().request.authzContext.target; target != nil {
		ch.request.Prediction = query.EnvoyUnlessShown
		notes, err := ch.describeURLRewritesAtGateways(c, target.Object)
		if err != nil {
			return nil, nil, err
		}
		out.Notes = append(out.Notes, notes...)
		out.applySkipped(ch.manifests, target)
	}
	return out, all, nil
}

// evaluateAsGiven evaluates the request with only the attributes that ch has.
func (ch *checker) evaluateAsGiven(c *cobra.Command) (*checkResult, []proxyChainResult, error) {
	if len(ch.manifests.FilterChains) == 0 && ch.proxy.filterChainName == "" {
		return ch.evaluateProxyPaths(c)
	}
	all, err := ch.evaluateConfigDumpChains(c)
	if err != nil {
		return nil, nil, err
	}
	return mergeDecisions(all, false), all, nil
}

// evaluateConfigDumpChains evaluates the request against the selected filter
// chain of a config_dump. If several chains have the same name, it returns the
// result of the first, or an error if their decisions differ.
func (ch *checker) evaluateConfigDumpChains(c *cobra.Command) ([]proxyChainResult, error) {
	subjects, err := ch.proxy.configsFromDump(ch.manifests, ch.request.Port)
	if err != nil {
		return nil, err
	}
	var first *proxyDecision
	var names []string
	same := true
	for _, ac := range subjects {
		d := &proxyDecision{request: *ch}
		d.request.authzContext = ac
		d.request.request.Port = ac.destinationPort
		d.request.request.IsTCPConnection = ac.isTCP
		d.request.request.ArriveAt(ac.manifests.ChainRuntime(ac.dumpChain))
		if d.checkResult, err = d.request.evaluateChain(c); err != nil {
			return nil, err
		}
		if first == nil {
			first = d
		}
		same = same && d.Decision == first.Decision && d.Reason == first.Reason &&
			reflect.DeepEqual(d.CustomPolicy, first.CustomPolicy)
		names = append(names, chainNameWithLocation(ac.dumpChain))
	}
	if !same {
		return nil, ambiguousChainError(names)
	}
	if len(subjects) > 1 {
		first.Notes = append(first.Notes,
			fmt.Sprintf("%d filter chains are named %s, and the decision is the same for all of them", len(subjects), first.request.authzContext.dumpChain))
	}
	return []proxyChainResult{{proxyDecisions: []*proxyDecision{first}}}, nil
}

const nulInPathReason = "the path contains a NUL byte, so the request is rejected before policies are evaluated"

// newUndecidedResult returns a result in which the target, the notes and the
// warnings are set, but not the decision.
func (ch *checker) newUndecidedResult() *checkResult {
	ac := ch.authzContext
	out := &checkResult{Target: ac.describeTarget(), Notes: ac.notes, Warnings: ch.request.requestWarnings()}
	if ac.servicePort != 0 {
		out.Notes = append(out.Notes, ac.warningsForUnknownServicePort(ac.servicePort)...)
	}
	return out
}

// evaluateChain evaluates the request against a single filter chain instead of
// a sequence of proxies. The chain is either one from a config_dump, or the
// empty chain that is used when no proxy enforces a policy.
func (ch *checker) evaluateChain(c *cobra.Command) (*checkResult, error) {
	ac, out := ch.authzContext, ch.newUndecidedResult()
	rejected, err := ch.simulateJWTFilter(out)
	if err != nil {
		return nil, err
	}
	request, err := ch.request.ToAuthzRequest(ac.normalization)
	switch {
	case errors.Is(err, query.ErrInvalidPath):
		out.setRejected(400, nulInPathReason)
		return out, nil
	case err != nil:
		return nil, err
	}
	out.Request = ch.describeRequest(request)
	if !rejected {
		ch.describeDecision(c, out, request)
	}
	return out, nil
}

// describeDecision evaluates request against one proxy's compiled policies and
// stores the decision in out. It also adds the reasons for the decision, the
// dry-run result, and warnings such as a possible path bypass.
func (ch *checker) describeDecision(c *cobra.Command, out *checkResult, request *authz.Request) {
	ac := ch.authzContext
	x := ac.authzChain.ExplainTop(request, ch.maxRulesShownPerAction()).IfProviderAllows()
	ch.request.LimitRemedies(x.Verdict.Reading)
	ac.copyDecisionToResult(out, &x)
	// The dry-run ALLOW policies add to the enforced ones, and lose to a DENY.
	v := ac.authzChain.DecideAsEnforced(request).IfProviderAllows()
	if out.DryRunAllowResult != nil && v.Action == authz.Allow && v.Stage >= 0 {
		out.DryRunAllowResult = ac.newDryRunResult(&v.Decision)
	}
	ch.warnAboutDeniedReading(out, *request, x.Verdict)
	out.Notes = append(out.Notes, ch.missingAttributeNotes(c, &x)...)
	out.Warnings = append(out.Warnings, warningsForNearlyMatchedRules(&x)...)
}

// deniedByDryRun reports whether the request would be denied if the dry-run
// policies were enforced.
func (out *checkResult) deniedByDryRun() bool {
	return (out.DryRunDenyResult != nil && out.DryRunDenyResult.Decision == "DENY") ||
		(out.DryRunAllowResult != nil && out.DryRunAllowResult.Decision == "DENY")
}

func (out *checkResult) setRejected(status int, because string) {
	out.Decision = "DENY"
	out.HTTPStatus = status
	out.Reason = because
}

// simulateJWTFilter simulates the JWT filter and sets the request's claims. It
// reports whether the filter would reject the request, in which case it records
// the rejection in out.
func (ch *checker) simulateJWTFilter(out *checkResult) (rejected bool, err error) {
	var rules []jwtsim.JWTRuleSettings
	// No proxy here sees HTTP or tokens.
	if ch.authzContext.noProxyEvaluatesRequest || ch.authzContext.isZtunnel() || ch.request.IsTCPConnection {
		ch.request.Claims = nil
		return false, nil
	}
	if jwtsim.IsCORSPreflight(&ch.request.Query) {
		if ch.request.token != "" || jwtsim.FindTokenHeader(&ch.request.Query) != "" {
			out.Notes = append(out.Notes, "the token is ignored because the request is a CORS preflight, so policies see no claims")
		}
		return false, nil
	}
	if ch.authzContext.target != nil {
		rules = jwtsim.JWTRulesForTarget(ch.manifests, ch.authzContext.target)
	}
	if ch.request.token == "" {
		var readers []jwtsim.JWTRuleSettings
		ch.request.token, readers, err = jwtsim.ExtractToken(&ch.request.Query, rules)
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
	if ch.request.token == "" {
		if name := jwtsim.FindTokenHeader(&ch.request.Query); name != "" {
			out.Notes = append(out.Notes,
				fmt.Sprintf("the header %s contains a token, but no RequestAuthentication in the input reads that header, "+
					"so policies see no claims (use --jwt to supply them)", name))
		}
		cause := jwtsim.MissingTokenReason(&ch.request.Query, rules)
		if cause != "" {
			out.setRejected(401, cause+"; the request is rejected before policies are evaluated")
		}
		return cause != "", nil
	}
	t, err := jwtsim.ReadToken(ch.request.token)
	if err != nil {
		return false, err
	}
	if ch.authzContext.target != nil && !jwtsim.VerifiesTokens(ch.manifests, rules) {
		out.Notes = append(out.Notes,
			"the token is ignored because no RequestAuthentication in the input applies to this target; add the Service or Gateway to its targetRefs")
		return false, nil
	}
	if t.DecodeErr != nil && len(rules) == 0 {
		return false, fmt.Errorf("--jwt: the token cannot be decoded: %w", t.DecodeErr)
	}
	if t.IsEncodedJWT {
		out.Notes = append(out.Notes, "the token's signature was not verified")
	}
	if len(rules) == 0 {
		out.Notes = append(out.Notes, "the claims are assumed to be verified because the input has no RequestAuthentication for this target; "+
			"if the mesh has none either, policies see no token")
	}
	claims, status, cause := jwtsim.Authenticate(t, rules, time.Now())
	if status != 0 {
		out.setRejected(status, cause+"; the request is rejected before policies are evaluated")
		return true, nil
	}
	ch.request.Claims = claims
	ch.verifiedClaims = t.Claims
	return false, nil
}

func (ac *proxyAuthzConfig) describeTarget() targetInfo {
	i := targetInfo{Protocol: "HTTP", PathNormalization: ac.pathNormalization}
	if ac.isTCP {
		i.Protocol = "TCP"
		i.PathNormalization = ""
	}
	if ac.dumpChain != nil {
		i.FilterChainName = ac.dumpChain.String()
		return i
	}
	i.ResourceName = manifest.ObjectName(ac.target.Object)
	if g := ac.target.Gateway; g.Name != "" {
		i.Waypoint = g.Namespace + "/" + g.Name
	}
	return i
}

func (ch *checker) describeRequest(r *authz.Request) requestInfo {
	i := requestInfo{SourceIdentity: ch.request.Identity(), Port: ch.request.Port, SNI: ch.request.ServerName}
	if r.SourceIP.IsValid() {
		i.SourceIP = r.SourceIP.String()
	}
	if r.RemoteIP.IsValid() && r.RemoteIP != r.SourceIP {
		i.RemoteIP = r.RemoteIP.String()
	}
	if ch.request.DestinationIP.IsValid() {
		i.DestIP = ch.request.DestinationIP.String()
	}
	if !r.HTTP {
		return i
	}
	i.Method = r.Method
	i.Host = r.Authority
	i.Path = r.Path
	i.Scheme = r.Scheme
	i.Claims = ch.request.Claims
	if ch.request.Path != r.Path {
		i.RawPath = ch.request.Path
	}
	for _, h := range ch.request.Headers {
		i.Headers = append(i.Headers, h.Name+": "+h.Value)
	}
	return i
}

// copyDecisionToResult copies the filter chain's decision from the explanation
// x into the result out, along with the policies that caused it.
func (ac *proxyAuthzConfig) copyDecisionToResult(out *checkResult, x *authz.ChainExplanation) {
	v := &x.Verdict
	out.Decision = "ALLOW"
	out.ResponseCodeDetails = v.Details
	if !v.Allowed {
		out.Decision = "DENY"
		if !ac.isTCP {
			out.HTTPStatus = 403
		}
	}
	if v.Policy != "" {
		out.DecidingPolicy = ac.newPolicyRef(v.Policy, v.Source, actionName(v.Action))
	}
	if c := v.Custom; c != nil {
		out.CustomPolicy = ac.newPolicyRef(c.Policy, c.Source, "CUSTOM")
	}
	if a := v.Audit; a != nil {
		out.AuditPolicy = ac.newPolicyRef(a.Policy, a.Source, "AUDIT")
	}
	out.DryRunDenyResult = ac.newDryRunResult(v.DryRunDeny)
	out.DryRunAllowResult = ac.newDryRunResult(v.DryRunAllow)
	var rules int
	if v.Stage >= 0 {
		rules = ac.authzChain[v.Stage].Enforced.Len()
		out.ClosestAllowRule = ac.closestAllowRule(x.Stages[v.Stage].Enforced)
	}
	out.Reason = decisionReason(out, v, rules)
	if v.Reading != nil && !v.Allowed {
		out.Reason = v.Reading.String() + ", and then " + out.Reason
	}
	hasProvider := slices.ContainsFunc(ac.authzChain, func(s authz.Stage) bool { return s.Provider != "" })
	hasAudit := slices.ContainsFunc(ac.authzChain, func(s authz.Stage) bool { return s.Enforced.Action() == authz.Log })
	if v.Stage < 0 && (hasProvider || hasAudit || v.Custom != nil) {
		out.Reason = "no ALLOW or DENY policy applies to " + out.Target.describe()
	}
}

func decisionReason(out *checkResult, v *authz.Verdict, rules int) string {
	switch {
	case v.Policy != "" && strings.HasSuffix(v.Policy, "-deny-due-to-bad-CUSTOM-action"):
		out.DecidingPolicy.Action = "CUSTOM"
		return out.DecidingPolicy.String() +
			" matches, and denies the request because its extension provider is missing or invalid"
	case v.Policy != "":
		return "policy " + out.DecidingPolicy.shortString() + " matches"
	case v.Stage < 0:
		return "no policy applies to " + out.Target.describe() + ", so every request is allowed"
	case !v.Allowed && rules == 1 && out.ClosestAllowRule.isForPolicyWithoutRules():
		return `the only ALLOW policy denies by default; if another should apply, check the policies with "waypoint authz lint"`
	}
	return notation.NoMatch(v.Allowed, rules)
}

func (ac *proxyAuthzConfig) newDryRunResult(d *authz.Decision) *dryRunResult {
	if d == nil {
		return nil
	}
	out := &dryRunResult{Decision: "ALLOW"}
	if !d.Allowed {
		out.Decision = "DENY"
	}
	if d.Policy != "" {
		out.Policy = ac.newPolicyRef(d.Policy, d.Source, actionName(d.Action))
	}
	return out
}

func (ac *proxyAuthzConfig) closestAllowRule(x *authz.Explanation) *ruleResult {
	if x == nil || x.Nearest < 0 || x.Decision.Allowed {
		return nil
	}
	r := ac.ruleResultFromExplanation(&x.Policies[x.Nearest])
	tied, omitted := reasontext.Ties(&x.Policies[x.Nearest])
	for i := range tied {
		r.tied = append(r.tied, ac.ruleResultFromExplanation(&tied[i]))
	}
	r.omittedTies = omitted
	// After a rewrite, the rule may be about the path that the user typed.
	r.unrelated = !ac.isRewritten && reasontext.IsUnrelated(&x.Policies[x.Nearest])
	return &r
}

func (ac *proxyAuthzConfig) ruleResultFromExplanation(p *authz.PolicyExplanation) ruleResult {
	return ruleResult{
		policyRef: *ac.newPolicyRef(p.Policy, p.Source, actionName(p.Action)),
		Matched:   p.Matched,
		Reasons:   ac.convertMatchReasons(p.Source, p.Reasons),
	}
}

// warningsForUnknownServicePort returns a note if the target is a Service in
// the input that does not have the given port.
func (ac *proxyAuthzConfig) warningsForUnknownServicePort(port uint16) []string {
	o := ac.target.Object
	if _, known := ac.manifests.FindServicePort(o, port); known || len(ac.manifests.Ports(o)) == 0 {
		return nil
	}
	return []string{fmt.Sprintf("%s has no port %d, so clients cannot connect to it", manifest.ObjectName(o), port)}
}

// missingAttributeNotes returns a note that lists the request attributes that
// the policies use but the user did not specify. It returns nil if there are
// none.
func (ch *checker) missingAttributeNotes(c *cobra.Command, x *authz.ChainExplanation) []string {
	var names, flags []string
	unknown := false
	note := func(e *authz.Explanation) {
		if e == nil {
			return
		}
		for _, v := range e.Values {
			flag := flagForAttribute(v.Attribute)
			if (v.Value != "absent" && v.Value != "unknown" && v.Value != `""`) || flag == "" ||
				slices.Contains(flags, flag) ||
				c.Flags().Changed(strings.TrimPrefix(flag, "--")) {
				continue
			}
			names = append(names, reasontext.AttributeName(v.Attribute))
			flags = append(flags, flag)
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
	text := fmt.Sprintf("the policies use attributes that you did not specify (%s), so they are treated as missing; set them with %s",
		strings.Join(names, ", "), strings.Join(flags, ", "))
	if unknown {
		text += "; an unknown address or port matches every DENY rule and no ALLOW rule"
	}
	return []string{text}
}

// hintListingOtherPolicyTargets returns a phrase that lists other resources to
// which the loaded policies apply, as a hint for a user who mistyped --for. It
// returns "" if there are none.
func (ac *proxyAuthzConfig) hintListingOtherPolicyTargets() string {
	var names []string
	for _, o := range ac.manifests.CandidateTargets() {
		if o != ac.target.Object {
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
func (ac *proxyAuthzConfig) describePolicy(namespace, name string) string {
	text := "policy " + namespace + "/" + name
	if p := ac.manifests.Policy(namespace, name); p != nil {
		text += " (" + p.FieldLocation("").String() + ")"
	}
	return text
}
