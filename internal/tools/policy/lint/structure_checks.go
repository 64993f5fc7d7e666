package lint

import (
	"fmt"
	"slices"
	"strings"

	securityv1beta1 "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz/x/model/dnf"
	"github.com/gowaypoint/gowaypoint/internal/shared/findingid"
	"github.com/gowaypoint/gowaypoint/internal/shared/lazyregexp"
)

// checkLayout runs the lint checks that concern the layout of each policy's
// rules, as opposed to individual values. One example is a rule that an extra
// YAML dash has split in two.
func (l *linter) checkLayout() {
	for _, p := range l.policies {
		rules := p.Spec.GetRules()
		if len(rules) == 0 && !p.isAllow() {
			l.reportFinding(p, findingid.DenyWithoutRules, "spec",
				fmt.Sprintf("a %s policy without rules matches no requests", p.action()), "use rules: [{}] to match every request")
		}
		l.checkAction(p)
		l.checkAccidentallySplitRules(p)
		for i := range rules {
			l.checkNegations(p, i)
		}
		l.checkUnmatchableRules(p)
		l.checkCancelingExceptions(p)
	}
	if !l.verifyingFix {
		l.checkSplitRule()
	}
}

// checkAction reports an AUDIT policy, and a policy whose name suggests DENY
// while its action defaults to ALLOW.
func (l *linter) checkAction(p *lintedPolicy) {
	switch {
	case p.action() == securityv1beta1.AuthorizationPolicy_AUDIT:
		l.reportFinding(p, findingid.AuditAlone, "spec.action",
			"AUDIT does not allow or deny requests; "+
				"it only flags matching requests for auditing, which has no effect unless an access log filter selects flagged requests",
			"to try out a policy, use the istio.io/dry-run annotation")
	case p.isAllow() && len(p.Spec.GetRules()) > 0 && p.isNamedLikeDenyPolicy() &&
		!p.IsFieldWrittenInFile("spec.action"):
		l.reportFinding(p, findingid.NameSaysDeny, "spec",
			"the name suggests a DENY policy, but action is not set and defaults to ALLOW: matching requests are allowed and all others are denied",
			"rename the policy, or set action: DENY (all other requests are then allowed, unless the target has another ALLOW policy)")
	}
}

// isNamedLikeDenyPolicy reports whether the policy's name, such as
// "deny-admin", suggests that its rules describe requests to deny. It returns
// false for names such as "deny-all-but-web" and "deny-unauthenticated". The
// rules of such policies describe the exceptions, which are allowed.
func (p *lintedPolicy) isNamedLikeDenyPolicy() bool {
	words := strings.FieldsFunc(p.Name, func(r rune) bool { return r == '-' || r == '.' || r == '_' })
	has := func(some string) bool {
		return slices.ContainsFunc(words, func(word string) bool { return slices.Contains(strings.Fields(some), word) })
	}
	negative := slices.ContainsFunc(p.expandedRules, func(a dnf.ExpandedRule) bool {
		return slices.ContainsFunc(a.Constraints, func(t dnf.Constraint) bool { return len(t.NotValues) > 0 })
	})
	everything := slices.ContainsFunc(p.Spec.GetRules(), func(r *securityv1beta1.Rule) bool {
		return ruleSections(r) == ""
	})
	return has("deny block forbid reject") && (negative || everything ||
		!has("allow except but unless only other others rest default all non not no without "+
			"cross external outside unauthenticated unauthorized unauthorised anonymous unknown"))
}

// checkAccidentallySplitRules reports a rule that an extra YAML dash has
// probably split in two. The symptom is a pair of adjacent rules that have none
// of the sections from, to and when in common.
func (l *linter) checkAccidentallySplitRules(p *lintedPolicy) {
	rules := p.Spec.GetRules()
	for i := 0; i+1 < len(rules); i++ {
		first, second := ruleSections(rules[i]), ruleSections(rules[i+1])
		if first == "" || second == "" || slices.ContainsFunc(strings.Fields(second), func(part string) bool {
			return slices.Contains(strings.Fields(first), part)
		}) {
			continue
		}
		if p.isAllow() && (isPublicEndpointRule(rules[i]) || isPublicEndpointRule(rules[i+1])) {
			// One rule admits a client and the other exposes public endpoints.
			continue
		}
		if p.HasCommentAboveListItem(fmt.Sprintf("spec.rules[%d]", i+1)) {
			// A rule that has its own comment is meant to be separate.
			continue
		}
		l.reportFinding(p, findingid.RulesOrTrap, fmt.Sprintf("spec.rules[%d]", i+1),
			fmt.Sprintf("a request only has to match one of these two rules: rules[%d] %s; rules[%d] %s", i,
				p.describePartialRule(first), i+1, p.describePartialRule(second)),
			fmt.Sprintf("to require both, remove the dash before %q so that it becomes part of rules[%d]%s; "+
				"if matching either rule is intended, put the rules in separate policies",
				strings.Fields(second)[0], i, p.narrowingCaveat()))
	}
}

const wideningCaveat = " (this can allow requests that the policy denies now)"

// narrowingCaveat returns a clause for a hint that makes p match fewer requests. It
// is empty unless that edit can allow more.
func (p *lintedPolicy) narrowingCaveat() string {
	switch p.action() {
	case securityv1beta1.AuthorizationPolicy_DENY:
		return wideningCaveat
	case securityv1beta1.AuthorizationPolicy_CUSTOM:
		return " (this lets more requests bypass the provider)"
	}
	return ""
}

// publicPathPattern matches paths that are usually open to all clients, such as
// probes, logins and resources that browsers fetch automatically.
var publicPathPattern = lazyregexp.New(
	`(?i)(^|[/._-])(public|health|healthz|healthcheck|healthy|live|livez|liveness|alive|ready|readyz|readiness|startup|ping|status|version|metrics|` +
		`actuator|prometheus|stats|heartbeat|probe|probes|healthchecks|isalive|index|manifest|acme-challenge|` +
		`login|logout|signin|signup|register|auth|oauth|oauth2|sso|saml|callback|token|dex|well-known|jwks|keys|static|` +
		`assets|css|js|img|images|fonts|favicon|robots|sitemap|docs|swagger|openapi|webhook|webhooks|hooks)([/._*-]|$)`)

// metricsAndProbePorts lists the ports of Istio's probes and metrics and the
// usual ports of Prometheus exporters. Their clients are rarely in the mesh.
const metricsAndProbePorts = "15014 15020 15021 15090 9090 9091 9100 9102 9464"

// isPublicEndpointRule reports whether the rule r appears to be intentionally
// open to all clients. The rule must have no "from" or "when" section. Each of
// its "to" entries must list one of the following:
//   - mostly well-known public paths, such as /healthz;
//   - only ports for metrics and probes;
//   - only the OPTIONS method, because CORS preflight requests carry no token.
func isPublicEndpointRule(r *securityv1beta1.Rule) bool {
	if len(r.GetFrom()) > 0 || len(r.GetWhen()) > 0 || len(r.GetTo()) == 0 {
		return false
	}
	return !slices.ContainsFunc(r.GetTo(), func(to *securityv1beta1.Rule_To) bool {
		paths := to.GetOperation().GetPaths()
		if slices.Equal(to.GetOperation().GetMethods(), []string{"OPTIONS"}) {
			return false
		}
		if ports := to.GetOperation().GetPorts(); len(paths) == 0 && len(ports) > 0 {
			return !allMatch(ports, func(port string) bool {
				return slices.Contains(strings.Fields(metricsAndProbePorts), port)
			})
		}
		known := 0
		for _, path := range paths {
			if path == "/" || publicPathPattern().MatchString(path) {
				known++
			}
		}
		return 2*known <= len(paths)
	})
}

// describePartialRule returns a phrase for a lint message about a rule of p
// that lacks some of the sections "from", "to" and "when". parts names the
// sections that the rule does have. An example result is `has only "from", so
// it allows every request from these clients`.
func (p *lintedPolicy) describePartialRule(parts string) string {
	verb := "matches"
	if p.isAllow() {
		verb = "allows"
	} else if p.isDeny() {
		verb = "denies"
	}
	switch parts {
	case "from":
		return "has only \"from\", so it " + verb + " every request from these clients"
	case "to":
		return "has only \"to\", so it " + verb + " these operations for every client"
	case "when":
		return "has only \"when\", so it " + verb + " every request that meets these conditions"
	case "from to":
		return "has no \"when\", so it " + verb + " these requests unconditionally"
	}
	return "has only " + strings.ReplaceAll(parts, " ", " and ") + ", so it " + verb + " matching requests without checking the conditions of the other rule"
}

// ruleSections returns which of "from", "to" and "when" r has, separated by
// spaces.
func ruleSections(r *securityv1beta1.Rule) string {
	var out []string
	if len(r.GetFrom()) > 0 {
		out = append(out, "from")
	}
	if len(r.GetTo()) > 0 {
		out = append(out, "to")
	}
	if len(r.GetWhen()) > 0 {
		out = append(out, "when")
	}
	return strings.Join(out, " ")
}

// checkNegations reports rule i of the ALLOW policy p if the rule can match
// through negative fields only, such as notPaths, without any positive field.
func (l *linter) checkNegations(p *lintedPolicy, i int) {
	if !p.isAllow() {
		return
	}
	for _, r := range p.expandedRules {
		if r.RuleIndex != i || len(r.Constraints) == 0 || slices.ContainsFunc(r.Constraints,
			func(t dnf.Constraint) bool {
				return len(t.Values) > 0 || slices.Equal(t.NotValues, []string{"*"})
			}) {
			// Negating "*" requires that the token or header is absent, which
			// counts as a positive condition.
			continue
		}
		if !slices.ContainsFunc(r.Constraints, func(t dnf.Constraint) bool {
			return !p.alsoMatchesExcludedValues(&t)
		}) {
			continue
		}
		var names []string
		for _, t := range r.Constraints {
			name := t.NotValuesPath[strings.LastIndexByte(t.NotValuesPath, '.')+1:]
			if name == "notValues" {
				name += " of " + t.Name
			}
			names = append(names, name)
		}
		l.reportFinding(p, findingid.OnlyExceptions, r.Constraints[0].NotValuesPath,
			fmt.Sprintf("the rule has only negative fields (%s), so it allows all other requests from any client", strings.Join(names, ", ")),
			"keep these fields, and narrow the rule to the clients or operations that it should allow")
		return
	}
}

// alsoMatchesExcludedValues reports whether the policy p explicitly matches
// every value that its field t excludes. For example, it returns true if t is
// notPaths: ["/admin"] and a rule of p has paths: ["/admin"]. The author has
// then considered both cases.
func (p *lintedPolicy) alsoMatchesExcludedValues(t *dnf.Constraint) bool {
	return allMatch(t.NotValues, func(v string) bool {
		return slices.ContainsFunc(p.expandedRules, func(r dnf.ExpandedRule) bool {
			return slices.ContainsFunc(r.Constraints, func(o dnf.Constraint) bool {
				return o.Attribute == t.Attribute && slices.Contains(o.Values, v)
			})
		})
	})
}

// checkSplitRule reports two ALLOW policies for the same target if one
// restricts only the clients and the other only the operations. ALLOW policies
// are combined with "or", so a request needs to satisfy only one of the two
// restrictions.
func (l *linter) checkSplitRule() {
	// The policies that add up with each other have one cause, and get one finding.
	covered := map[*lintedPolicy]bool{}
	only := map[*sameScopePolicyGroup]map[string][]*lintedPolicy{}
	for _, p := range l.policies {
		mine := p.soleSection()
		if !p.isAllow() || p.dryRun || mine == "" {
			continue
		}
		theirs := map[string]string{"from": "to", "to": "from"}[mine]
		for _, list := range l.coveringPolicies(p, p.groupKey) {
			if only[list] == nil {
				only[list] = map[string][]*lintedPolicy{}
				for _, o := range list.policies {
					only[list][o.soleSection()] = append(only[list][o.soleSection()], o)
				}
			}
			for _, o := range only[list][theirs] {
				if o.positionInInput >= p.positionInInput {
					break
				}
				if !p.targetsWithin(o) {
					continue
				}
				if covered[p] || covered[o] || l.reportFinding(p, findingid.AllowPoliciesAddUp, "spec.rules[0]",
					fmt.Sprintf("a request only has to match one ALLOW policy: this one %s; %s %s", p.describePartialRule(mine), o.name(),
						p.describePartialRule(theirs)),
					"to restrict both clients and operations, put \"from\" and \"to\" in the same rule of one policy") {
					covered[p] = true
					covered[o] = true
				}
			}
		}
	}
}

// soleSection returns "from" or "to" if every rule of p has only that section.
// Otherwise it returns "".
func (p *lintedPolicy) soleSection() string {
	out := ""
	for _, r := range p.Spec.GetRules() {
		has := ruleSections(r)
		if (has != "from" && has != "to") || (out != "" && out != has) {
			return ""
		}
		out = has
	}
	return out
}
