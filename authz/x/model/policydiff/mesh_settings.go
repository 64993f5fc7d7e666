package policydiff

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/proxypath"
)

// This file sorts the changed settings into those that are irrelevant, those that a
// policy depends on, and the rest. It models none of them.

const defaultRootNamespace = "istio-system"

// defaultValues holds the values that mean the same as none, by the end of their field.
// The API server fills in some of them.
var defaultValues = map[string]string{
	".failOpen":                        "false",
	".allowedRoutes.namespaces.from":   "Same",
	".tls.mode":                        "Terminate",
	"type":                             "ClusterIP",
	"externalTrafficPolicy":            "Cluster",
	"meshConfig.enableAutoMtls":        "true",
	"meshConfig.rootNamespace":         defaultRootNamespace,
	"meshConfig.trustDomain":           "cluster.local",
	".pathNormalization.normalization": "BASE",
}

// A changedSetting is a setting of the new revision's owner, with both of its values.
// A value is empty if the revision has none.
type changedSetting struct {
	manifest.Setting
	before, after string
}

// changedSettings returns the settings that differ, in order. It omits those of an owner
// that only one revision has, such as a new application.
func (e *resourceEdits) changedSettings() (all []changedSetting) {
	before, after := e.before.Manifests.Settings(), e.after.Manifests.Settings()
	compare := func(owner istio.Object, was, is map[string]string) {
		fields := map[string]string{}
		maps.Copy(fields, was)
		maps.Copy(fields, is)
		for field := range fields {
			if was[field] == is[field] {
				continue
			}
			c := changedSetting{manifest.Setting{Owner: owner, Field: field}, was[field], is[field]}
			if !c.restatesDefault() && !isIrrelevant(field) {
				all = append(all, c)
			}
		}
	}
	var installation istio.Object
	compare(installation, before[installation], after[installation])
	for owner, is := range after {
		if was, exists := before[e.oldName(owner)]; exists && owner != installation {
			compare(owner, was, is)
		}
	}
	slices.SortFunc(all, func(a, b changedSetting) int { return strings.Compare(a.String(), b.String()) })
	return all
}

// restatesDefault reports whether one revision omits the value that the other has.
func (c *changedSetting) restatesDefault() bool {
	if c.before != "" && c.after != "" {
		return false
	}
	for suffix, value := range defaultValues {
		if strings.HasSuffix(c.Field, suffix) && c.before+c.after == value {
			return true
		}
	}
	return false
}

// classifySettings returns an edit for the changed settings that a policy depends on, and
// the names of the others.
func (e *resourceEdits) classifySettings() (edits []UncomparedEdit, others []string) {
	changed := e.changedSettings()
	if len(changed) == 0 {
		return nil, nil
	}
	policies := e.lastingPolicies()
	byPolicy := map[*istio.Policy][]*changedSetting{}
	for i := range changed {
		c := &changed[i]
		if j := slices.IndexFunc(policies, e.dependents(c)); j >= 0 {
			byPolicy[policies[j]] = append(byPolicy[policies[j]], c)
		} else {
			others = append(others, c.String())
		}
	}
	for p, settings := range byPolicy {
		edits = append(edits, e.describeDependency(p, settings))
	}
	return edits, others
}

// describeDependency describes the changed settings that p depends on.
func (e *resourceEdits) describeDependency(p *istio.Policy, settings []*changedSetting) (out UncomparedEdit) {
	var names []string
	changesTrustDomain := false
	for _, c := range settings {
		names = append(names, c.String())
		out.Content = append(out.Content, fmt.Sprintf("%s %q %q", c, c.before, c.after))
		changesTrustDomain = changesTrustDomain || c.Setting == manifest.Setting{Field: trustDomainField}
	}
	out.Subject = strings.Join(names, ", ")
	out.Message = fmt.Sprintf("%s depends on a setting that changed, but was not compared: %s", nameOf(p), out.Subject)
	old := e.before.Manifests.TrustDomains()[0]
	isGivenUp := changesTrustDomain && !slices.Contains(e.after.Manifests.TrustDomains(), old)
	if isGivenUp && namesTrustDomain(old)(p) {
		out.Message += fmt.Sprintf("; %s still names %s, which no longer matches any client: add it to trustDomainAliases", nameOf(p), old)
	}
	return out
}

// lastingPolicies returns the new versions of the enforced policies that both revisions
// have. The comparison shows the whole effect of adding or removing one.
func (e *resourceEdits) lastingPolicies() (all []*istio.Policy) {
	set := e.after.Manifests
	var onTarget map[int]bool
	if e.Target != (istio.Object{}) {
		onTarget = e.policiesOnPathsTo(e.Target)
	}
	for i := range set.Policies {
		p := &set.Policies[i].Policy
		isLasting := e.before.Manifests.Policy(p.Namespace, p.Name) != nil || !e.FoundChanges
		isRelevant := onTarget == nil || onTarget[i]
		if isLasting && isRelevant && !manifest.IsDryRun(p) {
			all = append(all, p)
		}
	}
	return all
}

// policiesOnPathsTo returns the indexes of the new policies that a request to destination
// may meet. It returns nil if that is unknown.
func (e *resourceEdits) policiesOnPathsTo(destination istio.Object) map[int]bool {
	set := e.after.Manifests
	plan, err := proxypath.FindPossiblePaths(set, e.after.optionsFor(destination, 0))
	if err != nil {
		return nil
	}
	indexes := map[int]bool{}
	for _, path := range plan.For(nil).Paths {
		for i := range path.Proxies {
			target := &path.Proxies[i].Target
			for _, j := range set.PolicyIndexesFor(&target.Target) {
				if p := &set.Policies[j]; target.IsSelectedBy(p.Namespace, p.Spec) {
					indexes[j] = true
				}
			}
		}
	}
	return indexes
}
