package istio

import (
	"slices"

	"google.golang.org/protobuf/proto"
	securityv1beta1 "istio.io/api/security/v1beta1"
)

// Patch releases of Istio have changed what some policies mean at ztunnel. This file lists
// those changes, and finds the policies that they affect.

// A ztunnelChange is a change in how ztunnel enforces policies.
type ztunnelChange uint8

const (
	// expandsTrustDomains: istiod expands cluster.local and the trust domain aliases in
	// principals, and converts trustDomains to principals (CVE-2026-145367).
	expandsTrustDomains ztunnelChange = iota
	// appliesEmptySelector: "selector: {}" is like no selector (GHSA-6v6w-3mxm-pq9g).
	appliesEmptySelector
	// widensHTTPDenials: an entry of a DENY rule that has only HTTP attributes matches every
	// connection instead of none.
	widensHTTPDenials
)

// These constants list the results of [ztunnelChange.releases] for use in messages.
const (
	releasesExpandingTrustDomains = "1.30.9, 1.31.5 and 1.32.1"
	releasesApplyingEmptySelector = "1.30.10, 1.31.6 and 1.32.2"
	releasesWideningHTTPDenials   = "1.31.6 and 1.32.2"
)

// releases returns the first release of each minor version that has c, oldest first.
func (c ztunnelChange) releases() []Version {
	switch c {
	case expandsTrustDomains:
		return []Version{newVersion(30, 9), newVersion(31, 5), newVersion(32, 1)}
	case appliesEmptySelector:
		return []Version{newVersion(30, 10), newVersion(31, 6), newVersion(32, 2)}
	default:
		return []Version{newVersion(31, 6), newVersion(32, 2)}
	}
}

// has reports whether release v has the change c.
func (v Version) has(c ztunnelChange) bool { return v.hasChange(c.releases()...) }

// ExpandsAliasesAtZtunnel reports whether cluster.local and the trust domain aliases in a
// principal stand for all of the mesh's trust domains at the ztunnel of release v. They do at
// Envoy in every release.
func (v Version) ExpandsAliasesAtZtunnel() bool { return v.has(expandsTrustDomains) }

// AppliesEmptySelectorAtZtunnel reports whether the ztunnel of release v enforces a mesh-wide
// PeerAuthentication that has a selector without labels. A sidecar does in every release.
func (v Version) AppliesEmptySelectorAtZtunnel() bool { return v.has(appliesEmptySelector) }

// ChangeOfEmptySelector returns the change in [Version.AppliesEmptySelectorAtZtunnel] among
// the patch releases of v's minor version. It returns false if they all agree.
func (v Version) ChangeOfEmptySelector() (PatchChange, bool) {
	since, other, ok := v.across(appliesEmptySelector.releases())
	return PatchChange{Subject: "the empty selector", Since: since, Other: other}, ok
}

// across returns the patch release of v's minor version that brought a change, and the
// nearest release on the other side of it from v. firstReleases has the first release of
// each minor version with that change. across returns false if v's patches all agree.
func (v Version) across(firstReleases []Version) (since, other Version, ok bool) {
	v = v.orNewest()
	for _, since := range firstReleases {
		switch {
		case since.minor() != v.minor():
		case v < since:
			return since, since, true
		default:
			return since, since - 1, true
		}
	}
	return 0, 0, false
}

// PatchesAtZtunnel returns v, followed by a patch release of the same minor version for each
// other way in which ztunnel enforces policies.
func (v Version) PatchesAtZtunnel() []Version {
	all := []Version{v.orNewest()}
	for c := range widensHTTPDenials + 1 {
		if _, other, ok := v.across(c.releases()); ok && !slices.Contains(all, other) {
			all = append(all, other)
		}
	}
	return all
}

// A PatchChange says that a policy is enforced differently in two patch releases.
type PatchChange struct {
	// Subject names the part of the policy, such as "the empty selector".
	Subject string
	// Since is the first release with the change.
	Since Version
	// Other is a release that differs from the given one. It is Since or its predecessor.
	Other Version
	// NeedsLowercaseMethod is true if the change affects only the requests whose method
	// has a lowercase letter.
	NeedsLowercaseMethod bool
}

// ChangesAtZtunnel returns the ways in which ztunnel enforces p differently in other patch
// releases of v's minor version. trustDomains is like [Target].TrustDomains.
func (v Version) ChangesAtZtunnel(p *Policy, trustDomains []string) (changes []PatchChange) {
	action := p.Spec.GetAction()
	if len(targetRefs(p.Spec)) > 0 || action == customAction || action == auditAction {
		return nil
	}
	add := func(c ztunnelChange, subject string) {
		if since, other, ok := v.across(c.releases()); ok {
			changes = append(changes, PatchChange{Subject: subject, Since: since, Other: other})
		}
	}

	rules := p.Spec.GetRules()
	hasAliases := func(r *securityv1beta1.Rule) bool { return dependsOnAliases(r, trustDomains) }
	if slices.ContainsFunc(rules, testsTrustDomain) || slices.ContainsFunc(rules, hasAliases) {
		add(expandsTrustDomains, "the trust domains")
	}
	if change, ok := v.ChangeOfEmptySelector(); ok && SelectsNobody(p.Spec.GetSelector()) {
		changes = append(changes, change)
	}
	if action == securityv1beta1.AuthorizationPolicy_DENY && slices.ContainsFunc(rules, hasHTTPOnlyEntry) {
		add(widensHTTPDenials, "the HTTP attributes")
	}
	return changes
}

// dependsOnAliases reports whether the expansion of aliases changes a list of principals in r.
func dependsOnAliases(r *securityv1beta1.Rule, trustDomains []string) bool {
	if len(trustDomains) == 0 || slices.Equal(trustDomains, []string{defaultTrustDomain}) {
		return false
	}
	var lists [][]string
	for _, from := range r.GetFrom() {
		lists = append(lists, from.GetSource().GetPrincipals(), from.GetSource().GetNotPrincipals())
	}
	for _, w := range r.GetWhen() {
		if w.GetKey() == principalKey {
			lists = append(lists, w.GetValues(), w.GetNotValues())
		}
	}
	return slices.ContainsFunc(lists, func(list []string) bool {
		expanded := ExpandAliases(list, trustDomains)
		return !slices.Equal(sortedSet(list), sortedSet(expanded))
	})
}

func sortedSet(list []string) []string { return slices.Compact(slices.Sorted(slices.Values(list))) }

// hasHTTPOnlyEntry reports whether [widensHTTPDenials] affects the DENY rule r.
func hasHTTPOnlyEntry(r *securityv1beta1.Rule) bool {
	before := Target{Version: newVersion(32, 1)}
	after := Target{Version: newVersion(32, 2)}
	converted := before.convertForZtunnel(r, false)
	losesFields := len(converted.l7Fields)+len(converted.droppedFields) > 0
	return losesFields && !proto.Equal(converted.rule, after.convertForZtunnel(r, false).rule)
}
