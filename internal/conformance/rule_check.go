package conformance

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/internal/kube/kubectl"
)

// proofScope says what [RulesProved] means. The second sentence is left out if
// the results show how the proxy decided a request.
func proofScope(results []Result) string {
	const scope = "On each proved port, the waypoint has the policies' rules, and the settings that they depend on."
	if Count(results, OutcomeAsExpected)+Count(results, OutcomeMismatch) > 0 {
		return scope
	}
	return scope + " The proof does not show that the proxy obeys them."
}

// A RuleStatus is the outcome of comparing policies with a waypoint's RBAC filters.
type RuleStatus string

// These are the outcomes of a comparison.
const (
	RulesProved     RuleStatus = "proved" // the waypoint has the same rules
	RulesDiffer     RuleStatus = "differs"
	RulesNotChecked RuleStatus = "not checked"
)

// A RuleResult is the outcome for one port on some replicas.
type RuleResult struct {
	// Service is a Service or a ServiceEntry, or the Gateway for requests to pods.
	Service  string     `json:"service"`
	Port     uint16     `json:"port,omitempty"` // 0 for all ports
	Replicas []string   `json:"replicas,omitempty"`
	Status   RuleStatus `json:"status"`
	// Reason is empty if the rules were proved.
	Reason string `json:"why,omitempty"`
	// Request is decided as Expected by the policies, and as Loaded by the RBAC
	// filters. All three are empty if there is no such example.
	Request  string `json:"request,omitempty"`
	Expected string `json:"expected,omitempty"`
	Loaded   string `json:"loaded,omitempty"`
	// Rules names the rules that Status applies to, as in "shop/read rules[0]".
	Rules []string `json:"rules,omitempty"`
	// OtherRules names the port's remaining rules, which count as not checked.
	OtherRules []string `json:"otherRules,omitempty"`
	// Notes names what the decisions depend on but the comparison does not cover.
	Notes []string `json:"notes,omitempty"`
	// Hint is the next step for a live replica that differs.
	Hint string `json:"hint,omitempty"`

	exampleRules []string // the rules that Expected and Loaded name
	isServed     bool     // the waypoint has a filter chain for the port
	isSuspect    bool     // there is a sign that the waypoint allows more than the policies
	// limitsRateFirst is true if a rate limit runs before the rules.
	limitsRateFirst bool
	// defects holds the policies that are loaded but do not work, by name.
	defects map[string]PolicyResult
	// hiddenKeys holds the key sets that keep the port from being proved.
	hiddenKeys []hiddenKeySet
}

// policyOfRule returns the namespace and name of the policy in an element of
// [RuleResult.Rules].
func policyOfRule(rule string) string {
	policy, _, _ := strings.Cut(rule, " ")
	return policy
}

// sortRules divides names into r.Rules and r.OtherRules.
func (r *RuleResult) sortRules(names []string, hasStatus func(name string) bool) {
	for _, name := range names {
		if hasStatus(name) {
			r.Rules = append(r.Rules, name)
		} else {
			r.OtherRules = append(r.OtherRules, name)
		}
	}
}

func notChecked(format string, args ...any) RuleResult {
	return RuleResult{Status: RulesNotChecked, Reason: fmt.Sprintf(format, args...)}
}

// doubt turns r into a result that was not checked, but keeps its example.
func (r *RuleResult) doubt(reason string) {
	r.Status = RulesNotChecked
	r.Reason = reason
}

// suspect is like doubt, for a reason that lies in the waypoint's configuration.
func (r *RuleResult) suspect(reason string) {
	r.doubt(reason)
	r.isSuspect = true
}

func differs(r RuleResult) bool { return r.Status == RulesDiffer }

// mayBeTransient reports whether an update in flight could explain r.
func mayBeTransient(r RuleResult) bool { return differs(r) || r.isSuspect }

// An Unreadable describes configuration that could not be read, and so makes the
// results uncertain. The zero value means that there is none.
type Unreadable struct {
	Reason          string
	ExceptNamespace string // its results are still certain
	// Controllers names the resources with pod templates that cannot be listed, and
	// ControllersErr says why. They concern only the policies that select no pod.
	Controllers    []string
	ControllersErr error
}

// RuleOptions configures [CheckRules].
type RuleOptions struct {
	Options
	Unreadable Unreadable
	// Reload, if not nil, reads the policies again before a comparison is repeated.
	Reload func(context.Context) (*manifest.Set, error)
	// Kubectl selects the cluster in the commands that the results suggest.
	Kubectl kubectl.Command
}

func (o *RuleOptions) commandLine(args ...string) string {
	return o.Kubectl.WaypointCommandLine(args...)
}

const (
	// updateDelay is ample for a push, which istiod usually starts after 100 ms.
	updateDelay = 3 * time.Second
	// maxRepeats spans the 10 s for which constant changes can hold back a push.
	maxRepeats = 4
)

// CheckRules compares the policies in set with the filters of each replica,
// without sending a request. An update may be in flight, so it repeats the
// comparison of a live replica until the differences stay the same. It returns an
// error if a policy is invalid or ctx is canceled.
func CheckRules(ctx context.Context, set *manifest.Set, o RuleOptions, dumps []DumpSource) ([]RuleResult, error) {
	isLive := len(dumps) > 0 && !slices.ContainsFunc(dumps, func(d DumpSource) bool { return !d.Live })
	var previous []RuleResult
	for repeats := 0; ; repeats++ {
		results, err := checkReplicas(ctx, set, &o, dumps)
		if err != nil || !isLive || !slices.ContainsFunc(results, mayBeTransient) {
			return results, cmp.Or(err, ctx.Err())
		}
		isUnchanged := fmt.Sprint(results) == fmt.Sprint(previous)
		if isUnchanged || repeats == maxRepeats {
			return results, nil
		}
		previous = results
		select {
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-time.After(updateDelay):
		}
		if o.Reload != nil {
			if set, err = o.Reload(ctx); err != nil {
				return nil, err
			}
		}
	}
}

// checkReplicas merges the results that several replicas have in common.
func checkReplicas(ctx context.Context, set *manifest.Set, o *RuleOptions, dumps []DumpSource) ([]RuleResult, error) {
	if len(dumps) == 0 {
		c := ruleChecker{set: set, options: o, dumpErr: errors.New("the waypoint's admin port is unknown; pass --admin")}
		return c.check()
	}
	var all []RuleResult
	index := map[string]int{}
	for _, source := range dumps {
		c := ruleChecker{set: set, options: o}
		if d, err := readDump(ctx, source); err != nil {
			c.dumpErr = err
		} else {
			c.dump = *d
		}
		results, err := c.check()
		if err != nil {
			return nil, err
		}
		for _, r := range results {
			if differs(r) && source.IsPod {
				gateway := o.gateway()
				r.Hint = "check that these replicas reach istiod and accept its updates: " +
					o.commandLine("status", gateway.Name, "-n", gateway.Namespace)
			}
			key := fmt.Sprint(r)
			if _, known := index[key]; !known {
				index[key] = len(all)
				all = append(all, r)
			}
			merged := &all[index[key]]
			merged.Replicas = slices.Compact(append(merged.Replicas, source.Name))
		}
	}
	slices.SortStableFunc(all, func(a, b RuleResult) int {
		return cmp.Or(cmp.Compare(a.Service, b.Service), cmp.Compare(a.Port, b.Port))
	})
	return all, nil
}

// A ruleChecker pairs the ports in the input with the filter chains of one replica.
type ruleChecker struct {
	dump
	dumpErr error
	set     *manifest.Set
	options *RuleOptions
	// lastProved is the translation that is tried first.
	lastProved *translation
	// matrixCases is nil until it is needed.
	matrixCases []matrixCase
}

func (c *ruleChecker) check() (all []RuleResult, err error) {
	targets, err := c.targetsByHost()
	if err != nil {
		return nil, err
	}
	for _, host := range slices.Sorted(maps.Keys(targets)) {
		for _, t := range targets[host] {
			results, err := c.checkHost(t, host, len(targets[host]) > 1)
			if err != nil {
				return nil, err
			}
			all = append(all, results...)
		}
	}
	for _, host := range slices.Sorted(maps.Keys(c.chains)) {
		if host != podAddresses && targets[host] == nil && c.options.includes(host) {
			r := notChecked("the waypoint serves it, but the input does not show that")
			r.Service = host
			r.isServed = true
			all = append(all, r)
		}
	}
	for _, selected := range c.options.Services {
		r := notChecked("it does not exist or does not use this waypoint")
		r.Service, _, _ = strings.Cut(selected, ":")
		if !slices.ContainsFunc(all, func(other RuleResult) bool { return other.Service == r.Service }) {
			all = append(all, r)
		}
	}
	return all, nil
}

// targetsByHost returns what should use the waypoint, by the keys of [dump.chains].
func (c *ruleChecker) targetsByHost() (map[string][]*manifest.Target, error) {
	o := c.options
	namespace, gateway, _ := strings.Cut(o.Gateway, "/")
	newTarget := func(object istio.Object, served ...istio.Object) *manifest.Target {
		t := c.set.NewTarget(manifest.TargetOptions{Version: o.Version})
		t.Object = object
		t.Objects = served
		t.Gateway = istio.Object{Namespace: namespace, Name: gateway}
		c.set.SetExtensionProviders(&t)
		return &t
	}
	targets := map[string][]*manifest.Target{}
	if g := c.set.GatewayByName(namespace, gateway); g != nil && g.Takes("workload") {
		waypoint := istio.Object{Kind: "Gateway", Namespace: namespace, Name: gateway}
		targets[podAddresses] = append(targets[podAddresses], newTarget(waypoint))
	}
	objects := c.set.CandidateTargets()
	for i := range c.set.Mesh.Services {
		objects = append(objects, c.set.Mesh.Services[i].Object)
	}
	namespaces := c.set.Namespaces()
	seen := map[string]bool{}
	for _, object := range objects {
		name := manifest.ObjectName(object)
		_, isWaypoint := c.set.FindServicePort(object, hbonePort)
		if isWaypoint || object.Kind == "Gateway" || seen[name] {
			continue
		}
		seen[name] = true
		isExpected := false
		service := c.set.Service(object)
		isOpen := service == nil || service.WaypointUnknown
		// Another team's policy for a deleted Service is no gap in this waypoint.
		isStray := service == nil && object.Namespace != namespace && slices.Contains(namespaces, object.Namespace)
		hasWaypoint := service != nil && service.Waypoint != nil
		mayUseWaypoint := hasWaypoint || c.set.IsTargeted(object)
		if c.options.includes(name) && !isStray && mayUseWaypoint {
			t, err := waypointTarget(c.set, name, o.Gateway, o.Version)
			if err != nil {
				return nil, err
			}
			// istiod configures a canary only in some releases, so its dump decides.
			isExpected = t != nil && !isCanary(c.set, object, o.Gateway)
		}
		hosts := c.set.ServiceEntryHosts(object)
		if hosts == nil {
			hosts = []string{name}
		}
		for _, host := range hosts {
			key := hostKey(host)
			// The dump settles whether a Service uses the waypoint, if the input does not.
			isServed := c.chains[key] != nil && (isOpen || hasWaypoint)
			if isExpected || isServed {
				targets[key] = append(targets[key], newTarget(object, object))
			}
		}
	}
	return targets, nil
}

// checkHost checks the ports that the input or the dump has for one host of t.
func (c *ruleChecker) checkHost(t *manifest.Target, host string, isShared bool) (all []RuleResult, err error) {
	name := manifest.ObjectName(t.Object)
	ports := slices.Collect(maps.Keys(c.chains[host]))
	for _, p := range c.set.Ports(t.Object) {
		if !c.set.IsUnproxied(t.Object, p.Number) || c.set.IsTargeted(t.Object) {
			ports = append(ports, p.Number)
		}
	}
	if ports == nil && c.set.Service(t.Object) == nil {
		ports = []uint16{0}
	}
	slices.Sort(ports)
	for _, port := range slices.Compact(ports) {
		if !c.options.includes(name) || !c.options.selects(name, port) {
			continue
		}
		r, err := c.checkPort(t, host, port)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", name, err)
		}
		if differs(r) && isShared {
			r.doubt("several objects define the host " + host + ", and istiod uses the policies of only one")
		}
		unreadable := c.options.Unreadable
		isUncertain := unreadable.Reason != "" && unreadable.ExceptNamespace != t.Object.Namespace
		if isUncertain && r.Status != RulesNotChecked {
			r.doubt(unreadable.Reason)
		}
		r.doubtHiddenKeys()
		if host == podAddresses && c.hasServicePolicies(t) {
			r.Notes = append(r.Notes, "the policies that target a Service do not apply to requests to the addresses of its pods")
		}
		r.isServed = c.chains[host][port] != nil
		r.Service = name
		r.Port = port
		if r.Rules == nil && r.OtherRules == nil {
			// An example says nothing about the rules that have no part in it.
			r.sortRules(c.ruleNames(&t.Target, true), func(rule string) bool {
				return !differs(r) || r.Request == "" || slices.Contains(r.exampleRules, rule)
			})
		}
		all = append(all, r)
	}
	return all, nil
}

// hasServicePolicies reports whether a policy targets a Service that uses the
// waypoint of t.
func (c *ruleChecker) hasServicePolicies(t *manifest.Target) bool {
	gateway := manifest.GatewayObject(t.Gateway.Namespace, t.Gateway.Name)
	return slices.ContainsFunc(c.set.Mesh.Services, func(s istio.Service) bool {
		return s.Waypoint != nil && *s.Waypoint == gateway && c.set.IsTargeted(s.Object)
	})
}

func (c *ruleChecker) checkPort(t *manifest.Target, host string, port uint16) (worst RuleResult, err error) {
	if c.dumpErr != nil {
		return notChecked("cannot read the configuration dump: %v", c.dumpErr), nil //nolint:nilerr // that is a result
	}
	chains := c.chains[host][port]
	if chains == nil {
		return c.missingPort(t.Object, host, port), nil
	}
	declared, isDeclared := c.set.FindServicePort(t.Object, port)
	hasOneProtocol := isDeclared && len(chains) == 1 && !c.set.IsSniffed(t.Object, port)
	if hasOneProtocol && chains[0].State == manifest.ChainActive && chains[0].IsHTTP != declared.HTTP {
		return RuleResult{Status: RulesDiffer, Reason: "the waypoint and the input disagree on whether this port carries HTTP"}, nil
	}
	// While an update waits, even an active chain may be about to be replaced.
	if i := slices.IndexFunc(chains, isNotActive); i >= 0 {
		worst.suspect(chains[i].State.Explanation())
		return worst, nil
	}
	var notes []string
	var hiddenKeys []hiddenKeySet
	defects := map[string]PolicyResult{}
	for i, chain := range chains {
		r, err := c.checkChain(t, port, chain)
		if err != nil {
			return r, err
		}
		notes = append(notes, r.Notes...)
		hiddenKeys = append(hiddenKeys, r.hiddenKeys...)
		maps.Copy(defects, r.defects)
		isWorse := worse(worst.Status, r.Status) != worst.Status
		coversLess := worst.Status == RulesProved && r.OtherRules != nil
		if i == 0 || isWorse || coversLess {
			worst = r
		}
	}
	slices.Sort(notes)
	worst.Notes = slices.Compact(notes)
	worst.defects = defects
	worst.hiddenKeys = hiddenKeys
	worst.limitsRateFirst = slices.ContainsFunc(chains, limitsRateFirst)
	return worst, nil
}

func isNotActive(c *manifest.FilterChain) bool { return c.State != manifest.ChainActive }

// limitsRateFirst reports whether a rate limit filter precedes an RBAC filter of c.
func limitsRateFirst(c *manifest.FilterChain) bool {
	hasLimit := false
	for i := range c.Filters {
		f := &c.Filters[i]
		if hasLimit && f.Role() == manifest.RoleRBAC {
			return true
		}
		hasLimit = hasLimit || strings.Contains(f.Name+f.TypeName, "ratelimit")
	}
	return false
}

// missingPort returns the result for a port that the waypoint lacks.
func (c *ruleChecker) missingPort(o istio.Object, host string, port uint16) RuleResult {
	const missing = "the waypoint has no configuration for this port"
	service := c.set.Service(o)
	switch {
	case service == nil || (service.Waypoint == nil && c.chains[host] == nil):
		return notChecked("%s, and the input does not show that it should", missing)
	case strings.HasPrefix(host, "*"):
		return notChecked("%s; istiod sends only some wildcard hosts to a waypoint", missing)
	case c.set.IsUnproxied(o, port):
		return notChecked("%s; a waypoint serves neither UDP nor an ExternalName", missing)
	}
	return RuleResult{Status: RulesDiffer, Reason: missing}
}
