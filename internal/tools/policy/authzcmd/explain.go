package authzcmd

import (
	"cmp"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/x/model/jwtsim"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/notation"
	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
	"github.com/gowaypoint/gowaypoint/internal/shared/plural"
)

func explainCommand() *cobra.Command {
	var ch checker
	c := &cobra.Command{
		Use:   "explain -f <files> [--source …] [--method …] [--path …]",
		Short: "Explain, rule by rule, why a request is allowed or denied",
		Long: `Explain why a request is allowed or denied. The output lists the policies in
evaluation order and shows whether each rule matches.

For a condition that does not match, the output shows the actual value, the
expected value and the line in the file. It then lists the policies that do not
apply, and which proxies enforce each policy.

Exit codes are the same as for check: 0 if the request is allowed, 1 if it is
denied, 2 on an error or if the input is not enough to decide.`,
		Example: `  waypoint authz explain -f policies/ --source cluster.local/ns/shop/sa/web --method POST --path /orders
  waypoint authz explain -f policies/ --path /orders -o json | jq '.stages[].policies[] | select(.matched)'`,
		Args: cobra.ArbitraryArgs,
		RunE: ch.input.withWarningsLast(func(cmd *cobra.Command, args []string) error {
			ch.input.addFileArgs(args)
			r, all, err := ch.evaluate(cmd)
			if err != nil {
				return err
			}
			if err := addExplanation(r, all); err != nil {
				return err
			}
			return r.printAndExit(cmd, ch.outputFormat,
				func(w io.Writer, r *checkResult) { writeExplanation(w, r, all) })
		}),
	}
	ch.register(c)
	return c
}

// addExplanation adds the details that only "waypoint authz explain" reports to
// out: the rule-by-rule results, the policies that do not apply, and where each
// policy is enforced.
func addExplanation(out *checkResult, all []proxyChainResult) error {
	for i := range all {
		r := &all[i]
		for _, d := range r.proxyDecisions {
			if err := d.explainPolicyActions(); err != nil {
				return err
			}
		}
		if (len(r.proxyDecisions) > 1 || len(all) > 1) && (len(all) == 1 ||
			(len(out.PossibleDecisions) == len(all) && out.PossibleDecisions[i].AppliesWhen == r.appliesWhenText)) {
			proxies := r.toJSONProxyResults()
			if len(all) > 1 {
				out.PossibleDecisions[i].ResultAtEachProxy = proxies
			} else {
				out.ResultsPerProxy = proxies
			}
		}
	}
	if out.Decision != undeterminedDecisionLabel {
		out.Actions = displayedPath(all).finalDecision().Actions
	}
	first := all[0].proxyDecisions[0].request.authzContext
	for _, k := range unappliedPolicies(all) {
		n := inapplicablePolicy{Namespace: k.Namespace, Name: k.Name, Reason: k.Why}
		if p := first.manifests.Policy(k.Namespace, k.Name); p != nil {
			n.File = p.FieldLocation("").File
			n.Line = p.FieldLocation("").Line
		}
		out.UnappliedPolicies = append(out.UnappliedPolicies, n)
	}
	if first.compiledRules != nil {
		out.Enforcement = first.findEnforcers()
		for i := range out.Enforcement {
			// The text output shows few entries, and looks up their lines when
			// it prints them.
			if all[0].proxyDecisions[0].request.outputFormat == "json" {
				out.Enforcement[i].setMisconfigurationLineNumbers(first.manifests)
			}
		}
	}
	return nil
}

// explainPolicyActions computes the detailed explanation of the decision at one
// proxy. For each policy action, such as DENY and ALLOW, it appends the results
// of the individual rules to d.ResultsPerAction. It does nothing if the proxy
// rejects the request before authorization, for example because of an invalid
// token.
func (d *proxyDecision) explainPolicyActions() error {
	if d.HTTPStatus == 400 || d.HTTPStatus == 401 || (d.proxy != nil && d.proxy.RejectionReason != "") {
		return nil
	}
	request, err := d.request.request.ToAuthzRequest(
		d.request.authzContext.normalization)
	if err != nil {
		return err
	}
	x := d.request.authzContext.authzChain.ExplainTop(request, d.request.maxRulesShownPerAction()).IfProviderAllows()
	for i := range x.Stages {
		d.Actions = append(d.Actions, d.request.authzContext.explainRulesOfRBACFilter(&x, i)...)
	}
	return nil
}

// toJSONProxyResults returns the result at each proxy on the path, for the JSON
// output.
func (r *proxyChainResult) toJSONProxyResults() []proxyResult {
	var out []proxyResult
	for _, d := range r.proxyDecisions {
		p := proxyResult{
			Decision:         d.Decision,
			Reason:           d.Reason,
			Request:          d.Request,
			ResultsPerAction: d.Actions,
		}
		if d.proxy != nil {
			p.Proxy = proxySummary{
				Kind:           d.proxy.Enforcer.String(),
				Name:           d.proxy.GatewayOrWorkload.String(),
				ClientIdentity: d.request.request.ClientIdentity,
			}
		}
		out = append(out, p)
	}
	return out
}

// explainRulesOfRBACFilter converts the explanation for one RBAC filter,
// x.Stages[i], to rule-by-rule results for display. It returns up to two
// elements. The first covers the filter's dry-run or CUSTOM rules, and the
// second covers its enforced rules. An element is omitted if the filter has no
// such rules.
func (ac *proxyAuthzConfig) explainRulesOfRBACFilter(x *authz.ChainExplanation, i int) []policyActionResult {
	in := &x.Stages[i]
	var out []policyActionResult
	add := func(e *authz.Explanation, set *authz.PolicySet, dry bool) {
		if e == nil {
			return
		}
		r := policyActionResult{
			Action:            actionName(set.Action()),
			ExtensionProvider: in.Provider,
			IsDryRun:          dry,
			ReachedByRequest:  in.Reached,
		}
		if dry && in.Provider != "" {
			r.Action = "CUSTOM"
			r.IsDryRun = false
		}
		for j := range e.Policies {
			p := ac.ruleResultFromExplanation(&e.Policies[j])
			p.Action = r.Action
			p.IsClosestToMatching = j == e.Nearest && (len(e.Policies) > 1 || e.Omitted > 0)
			r.RuleResults = append(r.RuleResults, p)
		}
		r.NumRulesNotShown = e.Omitted
		r.Outcome = notation.Outcome{
			Action:   r.Action,
			Provider: r.ExtensionProvider,
			DryRun:   r.IsDryRun,
			Matched:  e.Decision.Policy != "",
			Allowed:  e.Decision.Allowed,
		}.String()
		if r.IsDryRun && r.Action == "ALLOW" && !e.Decision.Allowed && in.Enforced != nil &&
			in.Enforced.Decision.Allowed {
			r.Outcome = "no dry-run rule matches, but an enforced ALLOW rule does, so the request would still be allowed"
		}
		out = append(out, r)
	}
	add(in.Shadow, ac.authzChain[i].Shadow, true)
	add(in.Enforced, ac.authzChain[i].Enforced, false)
	return out
}

func writeExplanation(w io.Writer, r *checkResult, all []proxyChainResult) {
	fmt.Fprintf(w, "%s: %s\n", r.Decision, r.Reason)
	printOtherActions(w, r)
	if r.HTTPStatus != 0 {
		fmt.Fprintf(w, "  The client receives %s\n",
			strings.TrimSpace(fmt.Sprintf("status %d. %s", r.HTTPStatus, formatResponseDetails(r.ResponseCodeDetails))))
	} else if r.ResponseCodeDetails != "" {
		fmt.Fprintf(w, "  The connection is closed. %s\n", formatResponseDetails(r.ResponseCodeDetails))
	}
	if r.dependsOnRelease {
		writePossibleDecisions(w, r)
		fmt.Fprintf(w, "  The details below are for Istio %v\n", all[0].proxyDecisions[0].request.proxy.Version)
	}
	// all paths have the same decision.
	if len(all) > 1 && r.Decision != undeterminedDecisionLabel {
		all = []proxyChainResult{*displayedPath(all)}
	}
	for i := range all {
		if all[i].appliesWhenText != "" {
			fmt.Fprintf(w, "\nIf %s: %s\n", all[i].appliesWhenText, all[i].finalDecision().Decision)
		}
		all[i].writeProxySections(w)
	}
	writeUnappliedPolicies(w, r)
	writeEnforcingProxies(w, r, all[0].proxyDecisions[0].request.manifests)
}

// writeProxySections writes a section for the first proxy on the path and for
// each later proxy that has policies.
func (r *proxyChainResult) writeProxySections(w io.Writer) {
	denied := false
	for i, d := range r.proxyDecisions {
		if i > 0 && len(d.Actions) == 0 {
			continue
		}
		heading := "For " + d.Target.describe()
		if d.DecidingProxy != nil {
			heading = "At " + d.proxy.String()
		}
		if denied {
			heading += " (not reached by the request)"
		}
		denied = denied || d.Decision == "DENY"
		fmt.Fprintf(w, "\n%s\n", heading)
		for _, line := range d.Request.attributeRows() {
			fmt.Fprintf(w, "  %-16s %s\n", line[0], line[1])
		}
		for j := range d.Actions {
			writePolicyActionResult(w, j+1, &d.Actions[j])
		}
	}
}

// writeUnappliedPolicies lists the policies that do not apply to the target.
// Policies for other targets are only counted.
func writeUnappliedPolicies(w io.Writer, r *checkResult) {
	others, count := 0, map[string]int{}
	title := "\nPolicies that do not apply\n"
	for _, n := range r.UnappliedPolicies {
		if isOtherTarget(n.Reason) {
			others++
			continue
		}
		count[n.Reason]++
		if count[n.Reason] > 4*maxListedItems {
			continue
		}
		fmt.Fprintf(w, "%s  %s/%s (%s): %s\n", title, n.Namespace, n.Name,
			manifest.SourceLocation{File: n.File, Line: n.Line}, n.Reason)
		title = ""
	}
	for _, cause := range slices.Sorted(maps.Keys(count)) {
		if more := count[cause] - 4*maxListedItems; more > 0 {
			fmt.Fprintf(w, "  %s: %s\n", plural.Count(more, "more policy", "more policies"), cause)
		}
	}
	if others > 0 {
		fmt.Fprintf(w, "%s  policies for other targets: %d\n", title, others)
	}
}

func formatResponseDetails(details string) string {
	switch {
	case details == "":
		return ""
	case strings.HasPrefix(details, "connection closed"):
		return "ztunnel logs: " + details
	}
	return "The access log shows " + details
}

func (i *targetInfo) describe() string {
	if i.FilterChainName != "" {
		return "filter chain " + i.FilterChainName + " (" + i.Protocol + ")"
	}
	s := i.ResourceName
	if i.Waypoint != "" && i.ResourceName != "Gateway/"+i.Waypoint {
		s += " at waypoint " + i.Waypoint
	}
	return s + " (" + i.Protocol + ")"
}

// attributeRows returns the name and value of each request attribute to
// display.
func (i *requestInfo) attributeRows() [][2]string {
	var out [][2]string
	add := func(name, value string) {
		if value != "" {
			out = append(out, [2]string{name, value})
		}
	}
	add("source principal", cmp.Or(istioname.TrimScheme(i.SourceIdentity), "none"))
	add("method", i.Method)
	add("host", i.Host)
	path := i.Path
	if i.RawPath != "" {
		path += "   (sent as " + i.RawPath + ")"
	}
	add("path", path)
	for _, h := range i.Headers {
		add("header", h)
	}
	if i.Claims != nil {
		add("JWT claims", jwtsim.FormatClaim(i.Claims))
	}
	if i.Port != 0 {
		add("port", fmt.Sprint(i.Port))
	}
	add("source IP", i.SourceIP)
	add("remote IP", i.RemoteIP)
	add("destination IP", i.DestIP)
	add("SNI", i.SNI)
	return out
}

func writePolicyActionResult(w io.Writer, n int, s *policyActionResult) {
	name := s.Action
	if s.IsDryRun {
		name += " (dry run)"
	}
	fmt.Fprintf(w, "\n%d. %s policies: %s", n, name, s.Outcome)
	if !s.ReachedByRequest {
		fmt.Fprint(w, notation.NotReached)
	}
	fmt.Fprintln(w)
	for i := range s.RuleResults {
		r := &s.RuleResults[i]
		fmt.Fprintf(w, "   %s\n", notation.Rule(r.shortString(), len(r.Reasons), r.Matched, r.IsClosestToMatching))
		writeMatchReasons(w, r.Reasons, r.Matched, "       ")
	}
	if s.NumRulesNotShown > 0 {
		rules := "rules that match less closely"
		if s.NumRulesNotShown == 1 {
			rules = "rule that matches less closely"
		}
		fmt.Fprintf(w, "   … and %d more %s (--nearest 0 shows all)\n", s.NumRulesNotShown, rules)
	}
}

func writeMatchReasons(w io.Writer, reasons []conditionResult, matched bool, indent string) {
	for i := range reasons {
		r := &reasons[i]
		if r.AnyOf != nil {
			fmt.Fprintln(w, indent+notation.Alternatives)
			for _, alternative := range r.AnyOf {
				fmt.Fprintf(w, "%s* ", indent)
				var inner strings.Builder
				writeMatchReasons(&inner, alternative, matched, indent+"  ")
				fmt.Fprint(w, strings.TrimPrefix(inner.String(), indent+"  "))
			}
			continue
		}
		text := notation.Condition(r.Attribute, r.ActualValue, r.ExpectedValue, matched)
		if r.Attribute == noRulesPlaceholder {
			text = notation.NoRules
		} else if matched && r.ActualValue == notation.UnknownAttributeValueText {
			text += ", so the condition is assumed to match (only ALLOW policies require a known value)"
		}
		fmt.Fprint(w, indent, text)
		if len(r.RuleFieldPaths) > 0 {
			fmt.Fprintf(w, "   [%s", strings.Join(r.RuleFieldPaths, ", "))
			if r.Line > 0 {
				fmt.Fprintf(w, ", line %d", r.Line)
			}
			fmt.Fprint(w, "]")
		}
		fmt.Fprintln(w)
	}
}
