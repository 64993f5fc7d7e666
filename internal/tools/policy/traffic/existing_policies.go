package traffic

import (
	"encoding/json"
	"maps"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/protobuf/proto"
	securityv1beta1 "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/proxypath"
)

// ReplacesAnnotation lists the policies, as NAMESPACE/NAME, that are to be deleted
// once the annotated policy is enforced.
const ReplacesAnnotation = "gowaypoint.io/replaces"

// replacedNames returns the NAMESPACE/NAME of each policy that one of policies replaces.
func replacedNames(policies []istio.Policy) map[string]bool {
	replaced := map[string]bool{}
	for i := range policies {
		for name := range strings.SplitSeq(policies[i].Annotations[ReplacesAnnotation], ",") {
			replaced[name] = true
		}
	}
	return replaced
}

// WithoutReplaced returns a copy of set without the policies that others replace,
// or nil if there are none.
func WithoutReplaced(set *manifest.Set) *manifest.Set {
	replaced := replacedNames(set.IstioPolicies())
	rest := slices.DeleteFunc(slices.Clone(set.Policies), func(p manifest.Policy) bool {
		return replaced[p.Namespace+"/"+p.Name]
	})
	if len(rest) == len(set.Policies) {
		return nil
	}
	return set.WithPolicies(rest)
}

// KeepsRules reports whether the given policies, which belong to one proxy, repeat
// each rule for client in the policies that they replace. Deleting those then
// denies none of the client's calls.
func KeepsRules(policies []istio.Policy, client string) bool {
	replaced := replacedNames(policies)
	var old, kept []*securityv1beta1.Rule
	for i := range policies {
		p := &policies[i]
		for _, rule := range p.Spec.GetRules() {
			rule = proto.CloneOf(rule)
			rule.When = slices.DeleteFunc(rule.When, func(c *securityv1beta1.Condition) bool {
				return c.GetKey() == "source.principal" && len(c.GetNotValues()) == 0 &&
					slices.Contains(c.GetValues(), client)
			})
			rule = limitTo(rule, []string{client})
			if rule == nil || p.Spec.GetAction() != securityv1beta1.AuthorizationPolicy_ALLOW {
				continue
			}
			if replaced[p.Namespace+"/"+p.Name] {
				old = append(old, rule)
			} else {
				kept = append(kept, rule)
			}
		}
	}
	return !slices.ContainsFunc(old, func(a *securityv1beta1.Rule) bool {
		return !slices.ContainsFunc(kept, func(b *securityv1beta1.Rule) bool { return proto.Equal(a, b) })
	})
}

// existingAllows returns the enforced ALLOW policies of the proxies that would
// enforce p.
func (pg *PolicyGenerator) existingAllows(p *GeneratedPolicy) (all []istio.Policy) {
	if pg.Mesh == nil || len(pg.Mesh.Policies) == 0 {
		return nil
	}
	plan, err := proxypath.FindPossiblePaths(pg.Mesh, proxypath.Options{
		AssumeEnforced: true,
		TargetOptions:  manifest.TargetOptions{TargetName: p.ProtectedResourceName},
		SkipNameCheck:  true,
	})
	if err != nil {
		return nil // the caller's comparison reports the destination
	}
	seen := map[string]bool{}
	for _, path := range plan.Paths {
		for i := range path.Proxies {
			proxy := &path.Proxies[i]
			if p.UsesWorkloadSelector == (proxy.Enforcer == istio.ByWaypoint) {
				continue
			}
			for _, old := range pg.Mesh.PoliciesFor(&proxy.Target.Target) {
				name := old.Namespace + "/" + old.Name
				if old.Spec.GetAction() == securityv1beta1.AuthorizationPolicy_ALLOW && !manifest.IsDryRun(&old) &&
					proxy.Target.IsSelectedBy(old.Namespace, old.Spec) && !seen[name] {
					seen[name] = true
					all = append(all, old)
				}
			}
		}
	}
	return all
}

// relateToExisting records the policies that p replaces or overlaps. ALLOW policies
// add up, so a rule on identities alone would lift their restrictions.
func (pg *PolicyGenerator) relateToExisting(p *GeneratedPolicy) {
	existing := pg.existingAllows(p)
	replaced := replacedNames(existing)
	// A dry run under the name of an enforced policy would turn that policy off. Under
	// a name that such a policy has replaced, it would seem to await deletion.
	for base, n := p.Name, 2; pg.Mesh != nil; n++ {
		old := pg.Mesh.Policy(p.Service.Namespace, p.Name)
		isEnforced := old != nil && !manifest.IsDryRun(&old.Policy)
		if !isEnforced && !replaced[p.Service.Namespace+"/"+p.Name] {
			break
		}
		p.Name = base + "-" + strconv.Itoa(n)
	}
	for i := range existing {
		old := &existing[i]
		if len(old.Spec.GetRules()) == 0 {
			continue // a default deny stays
		}
		if p.hasScopeOf(old) {
			p.Replaces = append(p.Replaces, old.Namespace+"/"+old.Name)
		} else {
			p.Overlaps = append(p.Overlaps, old.Namespace+"/"+old.Name)
		}
	}
	if len(existing) > 0 && slices.ContainsFunc(p.Rules, func(r GeneratedRule) bool { return len(r.Operations) == 0 }) {
		pg.Restrict(p)
	}
}

func (p *GeneratedPolicy) hasScopeOf(old *istio.Policy) bool {
	refs := manifest.TargetRefs(old)
	if p.UsesWorkloadSelector {
		return len(refs) == 0 && old.Namespace == p.Service.Namespace &&
			maps.Equal(old.Spec.GetSelector().GetMatchLabels(), p.Selector)
	}
	return len(refs) == 1 && sameObject(refs[0], p.Service)
}

// Restrict makes p allow only what the existing policies of its proxy allow, and
// only to the observed clients. It reports whether that changed p.
func (pg *PolicyGenerator) Restrict(p *GeneratedPolicy) bool {
	existing := pg.existingAllows(p)
	if p.KeptRules != nil || len(existing) == 0 {
		return false
	}
	var clients []string
	anonymous := false
	for _, r := range p.Rules {
		clients = append(clients, r.Principals...)
		anonymous = anonymous || len(r.Principals) == 0
	}
	slices.Sort(clients)
	p.KeptRules = []json.RawMessage{}
	for _, old := range existing {
		for _, rule := range old.Spec.GetRules() {
			// A client without an identity needs the rules that name none.
			if (len(rule.GetFrom()) > 0 && len(clients) > 0) || !anonymous {
				rule = limitTo(rule, clients)
			}
			if text, err := json.Marshal(rule); rule != nil && err == nil {
				p.KeptRules = append(p.KeptRules, text)
			}
		}
	}
	return true
}

// limitTo returns a copy of rule that matches only the given clients, or nil if it
// matches none of them.
func limitTo(rule *securityv1beta1.Rule, clients []string) *securityv1beta1.Rule {
	rule = proto.CloneOf(rule)
	var named []string
	for _, from := range rule.GetFrom() {
		names := from.GetSource().GetPrincipals()
		onlyNames := proto.Equal(from.GetSource(), &securityv1beta1.Source{Principals: names})
		// cluster.local stands for the mesh's trust domain, so only a name in the
		// clients' own domain can be compared as text.
		if len(clients) > 0 && (!onlyNames || slices.ContainsFunc(names, func(name string) bool {
			domain, _, _ := strings.Cut(clients[0], "/")
			return strings.Contains(name, "*") || !strings.HasPrefix(name, domain+"/")
		})) {
			rule.When = append(rule.When, &securityv1beta1.Condition{Key: "source.principal", Values: clients})
			return rule
		}
		named = append(named, names...)
	}
	if len(rule.GetFrom()) > 0 {
		clients = slices.DeleteFunc(slices.Clone(clients), func(c string) bool { return !slices.Contains(named, c) })
	}
	if len(clients) == 0 {
		return nil
	}
	rule.From = []*securityv1beta1.Rule_From{{Source: &securityv1beta1.Source{Principals: clients}}}
	return rule
}
