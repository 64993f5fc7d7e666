package policydiff

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/proxypath"
	"github.com/gowaypoint/gowaypoint/authz/x/model/witness"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
)

// A PolicyRevision holds the manifests from either before or after a change,
// together with the destination for which [Compare] evaluates them. Both
// revisions must have the same destination, unless it was renamed.
type PolicyRevision struct {
	Manifests   *manifest.Set
	PathOptions pathnorm.Options // the mesh's path normalization
	Options     proxypath.Options
	// Absent is true if the destination does not exist in this revision, and
	// Manifests come from [AbsentDestinations]. No route delivers its requests.
	Absent bool
}

// Options configures [Compare].
type Options struct {
	// DefaultRequest provides the request attributes that no policy constrains.
	// See witness.Options.
	DefaultRequest query.Query
	// Ports lists the ports that clients can dial. If it is nil, any port is
	// possible.
	Ports []uint16
	// ExtraPorts lists ports to try besides those that policies name.
	ExtraPorts []uint16
	// Clients holds further identities to try. See [GroupClients].
	Clients Clients
	// AccountChanges lists the clients whose identity changes. Their requests are
	// also compared with those of their old identity.
	AccountChanges []AccountChange
	// Workloads lists the clients that [DecisionChange.Workloads] may name.
	Workloads []Workload
	// SkipClient, if not empty, is an identity whose requests are not compared.
	SkipClient string
	// FindBypasses also reports the requests that a route starts to send to a
	// Service whose own policies deny them. See [DecisionChange.Bypass].
	FindBypasses bool
	// NameValues fills in [DecisionChange.Values], [DecisionChange.BroadRules] and
	// [DecisionChange.RuleLists].
	NameValues bool
	// TryReadings also reports the changes that only gowaypoint has for the paths and hosts
	// that edited rules name, unless the waypoint is known to run Envoy.
	TryReadings bool
	// AssumeTokens compares a rule about tokens as if they were verified, even if the
	// manifests have no RequestAuthentication for its proxy.
	AssumeTokens bool
	// CountCoverage fills in the counts of [Report.Coverage] for a proof too.
	CountCoverage bool
	// MaxRequests is the maximum number of samples. Zero means
	// witness.DefaultMaxRequests. A multiple of that also multiplies the solver's steps.
	MaxRequests int
}

// The values of [Report.Method].
const (
	Proved  = "proved"  // no change was missed, under the solver's assumptions
	Sampled = "sampled" // the listed changes are real, but there may be others
	// Incomplete takes the place of Proved in the result of [Diff], if an edit was not compared.
	Incomplete = "incomplete"
)

// A Report lists the decision changes for one destination.
type Report struct {
	Changes []DecisionChange `json:"changes"`
	// Method is [Proved], or [Sampled] for the reason in WhySampled.
	Method     string `json:"method"`
	WhySampled string `json:"whySampled,omitempty"`
	// Capped is true if Changes may lack some combinations of an edited rule
	// with an ALLOW rule. It still has an example for each edited rule and value.
	Capped bool `json:"capped,omitempty"`
	// PolicyEdits lists the policies that were added, removed or changed and
	// that apply to the target on either side.
	PolicyEdits []PolicyEdit               `json:"edits"`
	Coverage    witness.PolicyRuleCoverage `json:"coverage"`
	// Unknowns lists the objects on the target's paths that the comparison
	// disregarded. It is empty if nothing on those paths changed.
	Unknowns []Unknown `json:"-"`
	// Equivalent is true if there are Unknowns, but each proxy decides all requests
	// as before, so it does not matter how those change or route a request.
	Equivalent bool `json:"-"`
	// MissesPlaintext is true if the pods behind the target's waypoint start or
	// stop requiring mutual TLS, and are not in the input. Plaintext calls to them
	// bypass the waypoint, so no comparison covers those.
	MissesPlaintext bool `json:"-"`
	// AssumesTokens is true if [Options.AssumeTokens] took effect.
	AssumesTokens bool `json:"-"`
	// GuessesWaypoint is true if the comparison tried a waypoint that check would not.
	GuessesWaypoint bool `json:"-"`

	// liftedRestrictions is the result of [prover.findLiftedRestrictions].
	liftedRestrictions []policyName
}

// A DecisionChange describes a group of requests whose authorization decision
// differs between the old and the new policies. All requests in the group have
// the same old decision and deciding policy, and the same new ones.
type DecisionChange struct {
	Before AuthzOutcome `json:"before"`
	After  AuthzOutcome `json:"after"`
	// Bypass is true if the decision is the same, but a route starts to send the
	// requests to a Service whose own policies deny them.
	Bypass bool `json:"bypass,omitempty"`
	// ExampleRequest is the simplest request in the group.
	ExampleRequest query.Query `json:"-"`
	// CheckCommandArgs are the "waypoint authz check" arguments that reproduce
	// ExampleRequest.
	CheckCommandArgs []string `json:"flags"`
	// RequestCount is the number of evaluated requests in the group.
	RequestCount int `json:"requests"`
	// Workloads names those of [Options.Workloads] whose requests change in this way.
	Workloads []string `json:"workloads,omitempty"`
	// Values lists the values whose addition or removal changes requests
	// in the group. Each value that changes a decision is in at least one group.
	Values []EditedValues `json:"values,omitempty"`
	// BroadRules lists the rules that start to allow requests in the group, and do not
	// limit their method, path or client.
	BroadRules []BroadRule `json:"-"`
	// RuleLists holds the methods and paths of the rules that start to allow requests in
	// the group, if they list several.
	RuleLists []RuleList `json:"-"`

	sampleRequests []query.Query // used to find the edits responsible
}

// An AuthzOutcome is the outcome of a request under either the old or the new
// policies.
type AuthzOutcome struct {
	// Decision is one of [Allowed], [Denied], [DelegatedToProvider] and
	// [DependsOnProxyPath]. Delegated means that the request passes if an
	// extension provider allows it. Depends means that the outcome depends on
	// which proxies enforce the policies, which the input does not show.
	Decision string `json:"verdict"`
	// DecidedBy names the deciding policy and rule, such as "shop/readers
	// rules[0]", or explains that no policy matched.
	DecidedBy string `json:"by"`
	// DecidingRule identifies the deciding rule. It is the zero value if no
	// rule matched.
	DecidingRule authz.Source `json:"source,omitzero"`

	reason string // DecidedBy, without the proxy that decides
}

// An outcomes holds what both revisions decide for a request.
type outcomes = Pair[AuthzOutcome]

func (c *DecisionChange) outcomes() outcomes { return outcomes{c.Before, c.After} }

// The values of [AuthzOutcome.Decision].
const (
	Allowed             = "ALLOWED"
	Denied              = "DENIED"
	DelegatedToProvider = "ASKED"
	DependsOnProxyPath  = "DEPENDS"
)

// A PolicyEdit describes a policy that differs between the old and the new
// manifests.
type PolicyEdit struct {
	Namespace  string `json:"namespace"`
	Name       string `json:"name"`
	ChangeType string `json:"what"` // [Added], [Removed] or [Changed]
	// AttachmentOnly is true if the policy exists on both sides, and was only
	// added to or removed from the target.
	AttachmentOnly bool `json:"attachmentOnly,omitempty"`
	// AffectsDecisions is true if at least one of the reported changes depends
	// on this edit, or on a group of edits that includes it.
	AffectsDecisions bool `json:"effect"`
}

// The values of [PolicyEdit.ChangeType].
const (
	Added   = "added"
	Removed = "removed"
	Changed = "changed"
)

// A policyName identifies a policy or a RequestAuthentication.
type policyName struct{ namespace, name string }

func nameOf(p *istio.Policy) policyName  { return policyName{p.Namespace, p.Name} }
func (e *PolicyEdit) policy() policyName { return policyName{e.Namespace, e.Name} }
func (n policyName) String() string      { return n.namespace + "/" + n.name }

func (c DecisionChange) String() string {
	return fmt.Sprintf("%s -> %s  %s -> %s: %v", c.Before.Decision, c.After.Decision, c.Before.DecidedBy,
		c.After.DecidedBy, &c.ExampleRequest)
}

// Compare reports the decisions that differ between the policies from before and
// after a change. It returns an error if either set of policies is invalid.
func Compare(before, after PolicyRevision, o Options) (*Report, error) {
	var evaluators Pair[*evaluator]
	for side, revision := range (Pair[PolicyRevision]{before, after}).all() {
		ev, err := newRevisionEvaluator(revision, &o)
		if err == nil {
			err = ev.compileRules()
		}
		if err != nil {
			return nil, fmt.Errorf("%s: %w", side, err)
		}
		evaluators.set(side, ev)
	}
	if o.AssumeTokens {
		return compareAssumingTokens(evaluators.Before, evaluators.After, &o)
	}
	return compare(evaluators.Before, evaluators.After, &o)
}

func compare(before, after *evaluator, o *Options) (*Report, error) {
	edits, policies := diffPolicies(before.enforcedPolicies, after.enforcedPolicies)
	for i, e := range edits {
		edits[i].AttachmentOnly = e.ChangeType != Changed &&
			before.Manifests.Policy(e.Namespace, e.Name) != nil && after.Manifests.Policy(e.Namespace, e.Name) != nil
	}
	report := &Report{Method: Proved, PolicyEdits: edits}
	if len(edits) == 0 && before.fingerprint == after.fingerprint && !after.seesAccountChanges(o) {
		return report, nil
	}
	report.Unknowns = listUnknowns(before, after)
	report.GuessesWaypoint = before.guessesWaypoint || after.guessesWaypoint
	changesMTLS := !slices.Equal(before.strictPorts, after.strictPorts)
	report.MissesPlaintext = changesMTLS && before.hasWaypoint() && after.hasWaypoint()
	if err := newComparison(before, after, policies, o).run(report); err != nil {
		return nil, err
	}
	// Changes that allow requests are listed first, because a reviewer must not
	// miss them.
	slices.SortStableFunc(report.Changes, func(a, b DecisionChange) int {
		return cmp.Or(-cmp.Compare(a.After.permissiveness(), b.After.permissiveness()),
			cmp.Compare(a.Before.DecidedBy, b.Before.DecidedBy), cmp.Compare(a.After.DecidedBy, b.After.DecidedBy))
	})
	if err := report.attributeChanges(before, after); err != nil {
		return nil, err
	}
	return report, nil
}

// Restate returns changes with the outcomes that their examples have for another
// destination with the same fingerprint, whose proxies have other names.
func Restate(changes []DecisionChange, before, after PolicyRevision) ([]DecisionChange, error) {
	was, is := evaluatorFor(before), evaluatorFor(after)
	changes = slices.Clone(changes)
	for i := range changes {
		c := &changes[i]
		c.Before = was.authorizeRequest(&c.ExampleRequest)
		c.After = is.authorizeRequest(&c.ExampleRequest)
	}
	return changes, cmp.Or(was.err, is.err)
}

// qualify appends a condition to the reason of o.
func (o *AuthzOutcome) qualify(condition string) {
	if o.reason == o.DecidedBy {
		o.reason += condition
	}
	o.DecidedBy += condition
}

// equivalent reports whether o and other have the same effect on a request.
func (o AuthzOutcome) equivalent(other AuthzOutcome) bool {
	switch o.Decision {
	case DependsOnProxyPath:
		return o == other
	case DelegatedToProvider:
		return o.Decision == other.Decision && o.DecidingRule.Provider == other.DecidingRule.Provider
	}
	return o.Decision == other.Decision
}

func (o AuthzOutcome) permissiveness() int {
	return max(slices.Index([]string{Denied, DependsOnProxyPath, DelegatedToProvider, Allowed}, o.Decision), 0)
}

// ChangeInPermissiveness returns a positive number if c makes the policies more
// permissive, and a negative number if it makes them more restrictive.
func (c *DecisionChange) ChangeInPermissiveness() int {
	if c.Bypass {
		return 1
	}
	return c.After.permissiveness() - c.Before.permissiveness()
}
