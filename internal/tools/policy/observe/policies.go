package observe

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	securityv1beta1 "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
	"github.com/gowaypoint/gowaypoint/authz/x/dryrun"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/proxypath"
	"github.com/gowaypoint/gowaypoint/internal/tools/policy/traffic"
)

// policies evaluates the input as it is and as it would be enforced.
type policies struct {
	// today ignores dry-run policies, and future enforces them. final also omits
	// the policies that those replace, and is nil if there are none.
	today, future, final *traffic.Replayer
	hasDryRun            bool
	// unpassed is future without the DENY and CUSTOM policies that a cluster enforces,
	// which every successful call has passed. It is nil if there are none.
	unpassed *traffic.Replayer

	paths   map[pathKey][]*proxypath.Proxy
	applied map[*proxypath.Proxy]applied
}

type pathKey struct {
	to       istio.Object
	waypoint string
	tcp      bool
}

// applied summarizes the policies of a proxy.
type applied struct {
	any bool
	// pending is true if one is about to be enforced. That is a dry-run policy or,
	// if the input has none, any policy.
	pending bool
	// narrows is true if enforcing those can deny a call that is allowed today.
	narrows                     bool
	pendingAllow, pendingCustom bool
}

func newPolicies(set *manifest.Set, path pathnorm.Options) (*policies, error) {
	replayer := func(s *manifest.Set) *traffic.Replayer { return &traffic.Replayer{Manifests: s, PathOptions: path} }
	p := &policies{
		today:   replayer(set),
		future:  replayer(set),
		paths:   map[pathKey][]*proxypath.Proxy{},
		applied: map[*proxypath.Proxy]applied{},
	}
	if enforced := set.WithDryRunEnforced(); enforced != nil {
		p.future = replayer(enforced)
		p.hasDryRun = true
	}
	if final := traffic.WithoutReplaced(p.future.Manifests); final != nil {
		p.final = replayer(final)
	}
	future := p.future.Manifests
	unpassed := slices.DeleteFunc(slices.Clone(future.Policies), func(m manifest.Policy) bool {
		return m.IsFromCluster() && m.Spec.GetAction() != securityv1beta1.AuthorizationPolicy_ALLOW
	})
	if len(unpassed) < len(future.Policies) {
		p.unpassed = replayer(future.WithPolicies(unpassed))
	}
	return p, p.future.Validate()
}

// last returns the policies that remain at the end of the rollout.
func (p *policies) last() *traffic.Replayer { return cmp.Or(p.final, p.future) }

// Namespaces returns the namespaces whose metrics [Check] needs for set, or nil
// if a policy can reach any namespace.
func Namespaces(set *manifest.Set) []string {
	all := map[string]bool{}
	for _, s := range set.Mesh.Services {
		all[s.Namespace] = true
	}
	for i := range set.Policies {
		p := &set.Policies[i].Policy
		// A waypoint can serve other namespaces.
		if p.Namespace == set.RootNamespace() ||
			slices.ContainsFunc(manifest.TargetRefs(p), func(o istio.Object) bool { return o.Kind == "Gateway" }) {
			return nil
		}
		all[p.Namespace] = true
	}
	return slices.Sorted(maps.Keys(all))
}

// reachesPods reports whether a pending policy without targetRefs applies to the
// namespace. If all is true, it must have no selector either.
func (p *policies) reachesPods(namespace string, all bool) bool {
	set := p.today.Manifests
	return slices.ContainsFunc(set.Policies, func(m manifest.Policy) bool {
		return (m.Namespace == namespace || m.Namespace == set.RootNamespace()) &&
			(manifest.IsDryRun(&m.Policy) || !p.hasDryRun) && len(manifest.TargetRefs(&m.Policy)) == 0 &&
			(!all || len(m.Spec.GetSelector().GetMatchLabels()) == 0)
	})
}

func (p *policies) reachesAllPods(namespace string) bool { return p.reachesPods(namespace, true) }

func (p *policies) isInInput(o istio.Object) bool {
	set := p.today.Manifests
	return set.Service(o) != nil || set.IsTargeted(o) ||
		slices.ContainsFunc(set.Workloads(o.Namespace), func(w *istio.Workload) bool {
			return o.Kind == "Workload" && w.Name == o.Name
		})
}

// proxiesTo returns the proxies on all paths to a destination, optionally through
// the waypoint with the given NAMESPACE/NAME. An element is nil for a path on
// which the pods enforce nothing.
func (p *policies) proxiesTo(to istio.Object, waypoint string, tcp bool) []*proxypath.Proxy {
	key := pathKey{to, waypoint, tcp}
	all, ok := p.paths[key]
	if ok {
		return all
	}
	plan, err := proxypath.FindPossiblePaths(p.future.Manifests, proxypath.Options{
		AssumeEnforced: true,
		TargetOptions:  manifest.TargetOptions{TargetName: manifest.ObjectName(to), Waypoint: waypoint, TCP: tcp},
		SkipNameCheck:  true,
	})
	if err == nil { // otherwise, the callers find that the destination is not in the input
		for _, path := range plan.Paths {
			for i := range path.Proxies {
				// For an unknown destination, the model guesses the input's only waypoint.
				guessed := waypoint == "" && to.Kind != "Gateway" && !p.isInInput(to)
				if !guessed || path.Proxies[i].Enforcer != istio.ByWaypoint {
					all = append(all, &path.Proxies[i])
				}
			}
			if n := len(path.Proxies); n == 0 || path.Proxies[n-1].Enforcer == istio.ByWaypoint {
				all = append(all, nil)
			}
		}
	}
	p.paths[key] = all
	return all
}

// waypointOf returns the waypoint on the paths to a destination, or nil. name,
// if not empty, chooses it.
func (p *policies) waypointOf(to istio.Object, name string, tcp bool) *proxypath.Proxy {
	if to.Kind == "Workload" && name != "" {
		to = istio.Object{Kind: "Gateway"}
		to.Namespace, to.Name, _ = strings.Cut(name, "/")
		name = ""
	}
	for _, proxy := range p.proxiesTo(to, name, tcp) {
		if proxy != nil && proxy.Enforcer == istio.ByWaypoint {
			return proxy
		}
	}
	return nil
}

func (p *policies) appliedAt(proxy *proxypath.Proxy) applied {
	a, ok := p.applied[proxy]
	if ok {
		return a
	}
	var allowsToday bool
	for _, policy := range p.today.Manifests.PoliciesFor(&proxy.Target.Target) {
		action := policy.Spec.GetAction()
		if action == securityv1beta1.AuthorizationPolicy_AUDIT ||
			!proxy.Target.IsSelectedBy(policy.Namespace, policy.Spec) {
			continue
		}
		a.any = true
		allow := action == securityv1beta1.AuthorizationPolicy_ALLOW
		if p.hasDryRun && !manifest.IsDryRun(&policy) {
			allowsToday = allowsToday || allow
			continue
		}
		a.pending = true
		a.narrows = a.narrows || !allow
		a.pendingAllow = a.pendingAllow || allow
		a.pendingCustom = a.pendingCustom || action == securityv1beta1.AuthorizationPolicy_CUSTOM
	}
	a.narrows = a.narrows || (a.pendingAllow && !allowsToday)
	p.applied[proxy] = a
	return a
}

// versionAmong returns the element of versions that a waypoint would report for
// the policies of proxy in set, or "" if there is none. Istio releases translate some
// rules differently, and the metrics do not name the release.
func versionAmong(versions []string, set *manifest.Set, proxy *proxypath.Proxy) string {
	target := proxy.Target.Target
	all := set.PoliciesFor(&target)
	for _, release := range istio.DistinctVersions() {
		target.Version = release
		rules, err := istio.Compile(all, target)
		if err != nil {
			continue // the release lacks a field
		}
		var filters []dryrun.Digest
		for _, pair := range []istio.Pair{rules.Deny, rules.Allow} {
			if d, ok := dryrun.Sum(pair.Enforced, pair.Shadow); ok {
				filters = append(filters, d)
			}
		}
		if v := dryrun.Version(filters); slices.Contains(versions, v) {
			return v
		}
	}
	return ""
}
