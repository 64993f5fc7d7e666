package observe

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/common/model"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/proxypath"
	"github.com/gowaypoint/gowaypoint/internal/tools/policy/traffic"
)

// A Status indicates whether a destination's policies are safe to enforce.
type Status string

// These are the possible statuses. NotYet, which means that there is evidence
// against enforcement, takes precedence over CannotTell, which means that
// evidence is missing.
const (
	Ready      Status = "READY"
	NotYet     Status = "NOT YET"
	CannotTell Status = "CANNOT TELL"
)

// A Result states whether the dry-run policies of one destination are safe to
// enforce. The destination is a Service, a ServiceEntry, a Gateway or a workload
// without a Service.
type Result struct {
	Target string `json:"for"`
	Status Status `json:"status"`
	// Callers is the number of client identities that were seen and that the
	// policies allow. The policies may allow others too.
	Callers int      `json:"callers"`
	Reasons []Reason `json:"reasons"`
}

// A Reason explains why policies are not known to be safe to enforce.
type Reason struct {
	Kind    string `json:"kind"`
	Message string `json:"message"`
}

// These are the kinds of [Reason]. The first four mean [NotYet].
const (
	kindDenied    = "denied"
	kindOpens     = "opens"
	kindNewCaller = "new-caller"
	kindMeasuring = "measuring"

	kindUndecided     = "undecided"
	kindGap           = "gap"
	kindLabels        = "labels"
	kindOtherPolicies = "other-policies"
	kindNoTraffic     = "no-traffic"
	kindCronJob       = "cronjob"
	kindIncomplete    = "incomplete"
)

// Options configures [Check].
type Options struct {
	// Manifests holds the mesh with its enforced and dry-run policies.
	Manifests *manifest.Set
	// Cluster, if not nil, is the live cluster of which Manifests is a part. It has the
	// dry-run policies that are not about to be enforced.
	Cluster *manifest.Set
	// Namespaces, if not nil, lists the only namespaces to report.
	Namespaces  []string
	PathOptions pathnorm.Options
	// StableFor is how long the history must be free of gaps and new callers.
	StableFor time.Duration
	// IgnoreCronJobs lists the CronJobs, as NAMESPACE/NAME, that are not treated as
	// potential callers.
	IgnoreCronJobs []string
	// Widened describes, by destination, the denied calls that enforcing would
	// allow. AllowWidening accepts those, and the ones that waypoints measured.
	Widened       map[istio.Object][]string
	AllowWidening bool
	// Target, if not empty, names the only destination to report.
	Target string
}

// covers reports whether the report is about namespace.
func (o *Options) covers(namespace string) bool {
	return o.Namespaces == nil || slices.Contains(o.Namespaces, namespace)
}

// MetricNamespaces returns the namespaces whose metrics [Check] needs, or nil if a
// policy can reach any namespace.
func (o *Options) MetricNamespaces() []string {
	if o.Cluster == nil {
		return Namespaces(o.Manifests)
	}
	if o.Namespaces == nil {
		return nil
	}
	all := slices.Clone(o.Namespaces)
	// Metrics name only the backend of a route.
	routes := traffic.NewAttribution(o.Manifests)
	for _, s := range o.Manifests.Mesh.Services {
		for _, backend := range routes.Backends(s.Object) {
			if o.covers(s.Namespace) && !slices.Contains(all, backend.Namespace) {
				all = append(all, backend.Namespace)
			}
		}
	}
	return all
}

// A Report is the result of [Check].
type Report struct {
	Results []Result
	// Unprotected names the destinations to which no policy applies. It includes
	// the open Services whose waypoint has no policy, although their pods do.
	Unprotected []string
	// Open names the Services that any client can still call once the policies
	// are enforced, in sorted order. A policy may apply to them all the same.
	Open []string
	// Notes lists the assumptions that were made.
	Notes []string
}

// IsOpen reports whether r.Open has the named destination.
func (r *Report) IsOpen(name string) bool {
	_, found := slices.BinarySearch(r.Open, name)
	return found
}

// A checker holds the state of one call to [Check].
type checker struct {
	Options
	*policies
	history  *CallHistory
	routes   *traffic.Attribution
	start    int // the first step of the stable period
	subjects map[string]*subject
	coverage map[coverageKey]coverage
	// measured has each client that a waypoint counted for a destination. The value
	// is true if one of its calls was allowed.
	measured map[measuredClient]bool
	// unlabeled holds the targets whose measurements belong to no known waypoint.
	unlabeled []policyTarget
	// hasPodCalls is true if a ztunnel or sidecar reported any call.
	hasPodCalls bool
	notes       []string
}

// A subject collects the evidence for one destination.
type subject struct {
	Result
	object istio.Object
	// enforcers holds the proxies that enforce its policies, by the name under
	// which they are scraped. reported has the steps in which a proxy of each kind
	// reported its calls.
	enforcers map[string]*proxypath.Proxy
	reported  map[istio.Enforcer]stepSet
	pending   bool // a policy that is about to be enforced applies to it
	received  bool // a call reached it
	callers   map[string]time.Time
}

func (s *subject) add(kind, format string, args ...any) {
	reason := Reason{kind, fmt.Sprintf(format, args...)}
	// Thousands of callers can have the same problem.
	if !slices.Contains(s.Reasons[max(len(s.Reasons)-100, 0):], reason) {
		s.Reasons = append(s.Reasons, reason)
	}
	if slices.Contains([]string{kindDenied, kindOpens, kindNewCaller, kindMeasuring}, kind) {
		s.Status = NotYet
	} else if s.Status == Ready {
		s.Status = CannotTell
	}
}

// sawCaller records that the policies allow client, which first called at t.
func (s *subject) sawCaller(client string, t time.Time) {
	if first, ok := s.callers[client]; !ok || t.Before(first) {
		s.callers[client] = t
	}
}

// Check determines for each destination whether the calls in h show that its
// policies are safe to enforce. It returns an error if a policy is invalid.
func Check(h *CallHistory, o Options) (*Report, error) {
	p, err := newPolicies(o.Manifests, o.PathOptions)
	if err != nil {
		return nil, err
	}
	c := &checker{
		Options:   o,
		policies:  p,
		history:   h,
		routes:    traffic.NewAttribution(o.Manifests),
		start:     h.stepAt(h.End.Add(-o.StableFor)),
		subjects:  map[string]*subject{},
		coverage:  map[coverageKey]coverage{},
		measured:  map[measuredClient]bool{},
		unlabeled: h.unlabeledTargets(),
	}
	c.addInputSubjects()
	c.addUnknownProxies()
	c.judgeCalls()
	c.checkReporters()
	c.checkMoves()
	c.addWidened()
	c.noteUnusedPolicies()
	return c.report(), nil
}

// subject returns the subject for o, and creates it if necessary.
func (c *checker) subject(o istio.Object) *subject {
	name := manifest.ObjectName(o)
	if s := c.subjects[name]; s != nil {
		return s
	}
	s := &subject{
		Result:    Result{Target: name, Status: Ready, Reasons: []Reason{}},
		object:    o,
		enforcers: map[string]*proxypath.Proxy{},
		reported:  map[istio.Enforcer]stepSet{},
		callers:   map[string]time.Time{},
	}
	c.subjects[name] = s
	for _, proxy := range c.proxiesTo(o, "", false) {
		c.addEnforcer(s, proxy)
	}
	return s
}

// addEnforcer records that calls to s pass p, if p has any policy.
func (c *checker) addEnforcer(s *subject, p *proxypath.Proxy) {
	if p == nil || !c.appliedAt(p).any {
		return
	}
	s.enforcers[scrapeName(p)] = p
	s.pending = s.pending || c.appliedAt(p).pending
}

func scrapeName(p *proxypath.Proxy) string {
	if p.Enforcer == istio.ByZtunnel {
		return ztunnelName
	}
	return p.GatewayOrWorkload.Namespace + "/" + p.GatewayOrWorkload.Name
}

// addInputSubjects adds the destinations in the input.
func (c *checker) addInputSubjects() {
	set := c.Manifests
	var gateways []istio.Object
	for _, o := range set.Targets() {
		g, s := set.GatewayByName(o.Namespace, o.Name), set.Service(o)
		switch {
		case !c.covers(o.Namespace):
		case o.Kind == "Service" && g != nil && g.IsWaypoint(): // no client calls a waypoint's own Service
		case o.Kind == "Gateway" && g != nil && !g.IsWaypoint():
			gateways = append(gateways, o)
		case s != nil && set.IsGateway(s.Namespace, s.Selector):
			gateways = append(gateways, o)
		case o.Kind == "Service" || o.Kind == "ServiceEntry":
			c.subject(o)
		}
	}
	for i := range set.Mesh.Workloads {
		w := &set.Mesh.Workloads[i]
		if !c.covers(w.Namespace) {
			continue
		}
		g := set.GatewayByName(w.Namespace, w.Labels[manifest.GatewayNameLabel])
		owner := traffic.OwnerOf(set, w)
		switch {
		case owner.Kind != "Workload", g != nil && g.IsWaypoint():
		case set.IsGateway(w.Namespace, w.Labels):
			gateways = append(gateways, owner)
		default:
			c.subject(owner)
		}
	}
	for _, o := range gateways {
		if s := c.subject(o); s.pending {
			s.add(kindUndecided,
				"a policy applies to this gateway, whose metrics do not show its clients; replay its access log, or give the policy a selector")
		}
	}
}

// addUnknownProxies adds the scraped proxies that are not in the input, but that a
// policy for a whole namespace or mesh reaches. One of them may be a gateway,
// which reports no inbound calls.
func (c *checker) addUnknownProxies() {
	known := map[string]bool{ztunnelName: true, "": true}
	for _, g := range c.Manifests.Mesh.Gateways {
		known[g.Namespace+"/"+g.Name] = true
		known[g.Namespace+"/"+g.Name+"-"+g.Class] = true
	}
	for _, s := range c.Manifests.Mesh.Services {
		if s.Waypoint != nil {
			known[s.Waypoint.Namespace+"/"+s.Waypoint.Name] = true
		}
	}
	for e := range c.history.calls {
		known[e.Waypoint] = true
	}
	for name, p := range c.history.proxies {
		namespace, workload, _ := strings.Cut(name, "/")
		e := entryFor(traffic.ClientDestinationPair{Namespace: namespace, Workload: workload})
		if !known[name] && p.scraped.since(c.start) && c.reachesAllPods(namespace) && e.Workload(c.Manifests) == nil {
			c.notInInput(c.subject(istio.Object{Kind: "Workload", Namespace: namespace, Name: workload}))
		}
	}
}

func (c *checker) note(text string) {
	if !slices.Contains(c.notes, text) {
		c.notes = append(c.notes, text)
	}
}

// noteUnusedPolicies names the dry-run policies whose selector may have a typo.
func (c *checker) noteUnusedPolicies() {
	set := c.Manifests
	for i := range set.Policies {
		p := &set.Policies[i].Policy
		labels := p.Spec.GetSelector().GetMatchLabels()
		if manifest.IsDryRun(p) && len(labels) > 0 && p.Namespace != set.RootNamespace() &&
			len(set.Workloads(p.Namespace)) > 0 && len(set.WorkloadsWithLabels(p.Namespace, labels)) == 0 {
			c.note("Policy " + p.Namespace + "/" + p.Name + " selects no workload in the input.")
		}
	}
}

func (c *checker) notInInput(s *subject) {
	s.pending = true
	s.add(kindUndecided, "a policy may apply to it, but it is not in the input; add its manifest")
}

func (c *checker) addWidened() {
	if c.AllowWidening {
		return
	}
	for _, o := range slices.SortedFunc(maps.Keys(c.Widened), func(a, b istio.Object) int {
		return cmp.Compare(manifest.ObjectName(a), manifest.ObjectName(b))
	}) {
		e := entryFor(traffic.ClientDestinationPair{Namespace: o.Namespace, Workload: o.Name})
		to, ok := e.Destination(c.Manifests)
		if o.Kind != "Workload" || !ok {
			to = o
		}
		for _, example := range c.Widened[o] {
			c.opens(c.subject(to), example)
		}
	}
}

func (c *checker) opens(s *subject, calls string) {
	s.pending = true
	s.add(kindOpens, "enforcing would allow what is denied today: %s; if that is intended, pass --allow-widening", calls)
}

func (c *checker) report() *Report {
	r := &Report{Notes: c.notes}
	open := traffic.OpenServices(c.last().Manifests, c.Namespaces...)
	for _, name := range slices.Sorted(maps.Keys(c.subjects)) {
		s := c.subjects[name]
		inScope := (c.Target == "" || c.Target == name) && c.covers(s.object.Namespace)
		isService := s.object.Kind == "Service" || s.object.Kind == "ServiceEntry"
		switch {
		case !inScope:
		case len(s.enforcers)+len(s.Reasons) == 0:
			if c.isInInput(s.object) && (isService || s.received) {
				r.Unprotected = append(r.Unprotected, name)
			}
		// Enforcing changes nothing for it, and it has no call that could break.
		case !s.pending && !s.received && len(s.Reasons) == 0 && c.Target == "":
		default:
			c.finish(s)
			r.Results = append(r.Results, s.Result)
		}
		if _, isOpen := slices.BinarySearch(open, name); !isOpen || !inScope {
			continue
		}
		r.Open = append(r.Open, name)
		p := c.waypointOf(s.object, "", false)
		if p != nil && !c.appliedAt(p).any && len(s.enforcers) > 0 {
			r.Unprotected = append(r.Unprotected, name)
		}
	}
	return r
}

// finish checks that the evidence for s is complete and stable.
func (c *checker) finish(s *subject) {
	h := c.history
	firstScraped := c.checkScrapes(s)
	// Most workloads without a Service are only clients. Their silence is evidence
	// if other pods have inbound series.
	silent := s.object.Kind == "Workload" && c.hasPodCalls
	if !s.received && !silent && s.object.Kind != "Gateway" {
		s.add(kindNoTraffic, "no traffic was observed")
	}
	s.Callers = len(s.callers)
	for _, client := range slices.Sorted(maps.Keys(s.callers)) {
		// A caller that appears in the first step with data may have been calling
		// for much longer.
		if first := s.callers[client]; first.After(h.End.Add(-c.StableFor)) && first.After(h.stepEnd(firstScraped)) {
			s.add(kindNewCaller, "%s first called within the last %s, so more callers may appear", client,
				model.Duration(c.StableFor))
		}
	}
	c.checkCronJobs(s)
	c.checkUnreadPolicies(s)
	coversSubject := func(t policyTarget) bool { return t.service == "" || c.isHostOf(t.service, s.object) }
	if slices.ContainsFunc(c.unlabeled, coversSubject) {
		s.add(kindLabels, "the waypoint's dry-run series lack the labels namespace and pod; add both in the scrape configuration")
	}
	for _, warning := range h.Warnings {
		s.add(kindIncomplete, "the metrics may be incomplete: Prometheus warned %q", warning)
	}
	if text := h.SeveralClusters(); text != "" {
		s.add(kindIncomplete, "%s", text)
	}
}

// checkUnreadPolicies adds a reason for each namespace whose policies the user may not
// read. ALLOW policies add up, so a new one for s could lift their restrictions.
func (c *checker) checkUnreadPolicies(s *subject) {
	var waypoints []istio.Object
	mayWiden := false
	for _, p := range s.enforcers {
		mayWiden = mayWiden || c.appliedAt(p).pendingAllow
		if p.Enforcer == istio.ByWaypoint {
			waypoints = append(waypoints, p.GatewayOrWorkload)
		}
	}
	if !mayWiden || c.AllowWidening {
		return
	}
	for _, namespace := range c.Manifests.UnreadPolicyNamespaces(s.object, waypoints...) {
		s.add(kindOtherPolicies, "the policies in namespace %s could not be read, so enforcing may lift their restrictions; "+
			"use an account that may list them", namespace)
	}
}

// checkScrapes adds a reason for each enforcer of s that was not scraped
// throughout the stable period. It returns the first step by which all of them
// had been scraped.
func (c *checker) checkScrapes(s *subject) (firstScraped int) {
	h := c.history
	for _, key := range slices.Sorted(maps.Keys(s.enforcers)) {
		kind, p := s.enforcers[key].Enforcer, h.proxy(key)
		name := s.enforcers[key].String()
		switch kind {
		case istio.ByZtunnel:
			name = "ztunnel"
		case istio.ByWaypoint:
			name = "the waypoint " + key
		default:
		}
		scraped := slices.Clone(p.scraped)
		if !scraped.since(0) { // istio_build was dropped, or the pods have other names
			scraped.add(s.reported[kind])
		}
		firstScraped = max(firstScraped, slices.Index(scraped, true))
		gaps := h.gaps(scraped, c.start)
		switch {
		case !scraped.since(0):
			s.add(kindGap, "Prometheus has no metrics from %s", name)
		case len(gaps) == 1:
			s.add(kindGap, "Prometheus has no metrics for %s from %s", name, gaps[0])
		case len(gaps) > 1:
			s.add(kindGap, "Prometheus has no metrics from %s for %d periods, most recently from %s", name,
				len(gaps), gaps[len(gaps)-1])
		}
		for _, pod := range h.failingPods(p, c.start) {
			s.add(kindGap, "Prometheus failed to scrape pod %s of %s", pod, name)
		}
	}
	return firstScraped
}

// checkCronJobs adds a reason for each CronJob that the policies of s may deny,
// and that runs so rarely that its calls may be missing from the metrics.
func (c *checker) checkCronJobs(s *subject) {
	future := *c.future
	future.TargetOptions.TargetName = s.Target
	inFiles := c.Manifests.NamespacesInFiles()
	for _, job := range c.Manifests.CronJobs() {
		// In a whole cluster, some other team always has a job that would be denied.
		if !c.covers(job.Namespace) && !slices.Contains(inFiles, job.Namespace) {
			continue
		}
		if s.object.Kind == "Gateway" || (s.object.Kind == "Workload" && !s.received) ||
			slices.Contains(c.IgnoreCronJobs, job.Namespace+"/"+job.Name) ||
			cronRunsWithin(job.Schedule, c.StableFor, c.history.End) {
			continue
		}
		e := entryFor(traffic.ClientDestinationPair{
			ClientIdentity: c.Manifests.Principal(job.Namespace, job.ServiceAccount),
		})
		if d, err := future.Decide(e); err != nil || d.Decision != traffic.Allowed {
			s.add(kindCronJob,
				"CronJob %s/%s (%q) runs less often than every %s and may be denied; if it does not call this Service, pass --ignore-cronjob %[1]s/%[2]s",
				job.Namespace, job.Name, job.Schedule, model.Duration(c.StableFor))
		}
	}
}

func entryFor(e traffic.ClientDestinationPair) *traffic.LogEntry {
	return (&traffic.Summary{ClientDestinationPair: e, Count: 1}).ToLogEntry()
}
