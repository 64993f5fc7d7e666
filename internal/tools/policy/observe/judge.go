package observe

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"github.com/prometheus/common/model"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/dryrun"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/proxypath"
	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
	"github.com/gowaypoint/gowaypoint/internal/tools/policy/traffic"
)

// Each call is judged at the proxy that reported it. A request through a waypoint
// therefore appears twice: as the client's call to the waypoint, and as the
// waypoint's connection to a pod.

// A coverage describes how far a waypoint has measured the policies in the input.
type coverage struct {
	// version is that of the input's policies if the waypoint is evaluating them.
	version string
	// other is true if the waypoint is evaluating different policies, and complete
	// if it has evaluated the input's throughout the stable period.
	other, complete bool
}

type coverageKey struct {
	proxy    *proxypath.Proxy
	waypoint string
	protocol string
}

type measuredClient struct {
	to               string
	protocol, client string
}

// coverageOf returns the coverage of the policies that proxy applies to a
// destination, by the waypoint with the given NAMESPACE/NAME.
func (c *checker) coverageOf(to istio.Object, proxy *proxypath.Proxy, waypoint, protocol string) coverage {
	key := coverageKey{proxy, cmp.Or(waypoint, scrapeName(proxy)), protocol}
	cover, ok := c.coverage[key]
	if ok {
		return cover
	}
	p := c.history.proxy(key.waypoint)
	cover.complete = !c.appliedAt(proxy).pendingCustom
	for target := range p.versions { // a ServiceEntry can have several hosts
		current := p.currentVersions(target)
		if target.protocol != protocol || len(current) == 0 || !c.isHostOf(target.service, to) {
			continue
		}
		cover.version = versionAmong(current, c.future.Manifests, proxy)
		if cover.version == "" && c.includesOtherDryRuns(current, proxy) {
			c.note("The waypoint " + key.waypoint + " also measures dry-run policies that are not in the files, " +
				"so only Istio's standard metrics were used.")
		} else if cover.version == "" {
			cover.other = true
		}
		cover.complete = cover.complete && c.history.evaluatedSince(p, target, cover.version, c.start)
	}
	cover.complete = cover.complete && cover.version != ""
	c.coverage[key] = cover
	return cover
}

// includesOtherDryRuns reports whether one of versions stands for all of the cluster's
// policies at proxy, as if every dry run were enforced.
func (c *checker) includesOtherDryRuns(versions []string, proxy *proxypath.Proxy) bool {
	return c.Cluster != nil && versionAmong(versions, cmp.Or(c.Cluster.WithDryRunEnforced(), c.Cluster), proxy) != ""
}

func (c *checker) isHostOf(host string, to istio.Object) bool {
	if host == "" || to.Kind == "Workload" {
		return host == "" && to.Kind == "Workload"
	}
	o, _ := entryFor(traffic.ClientDestinationPair{Service: host, Namespace: to.Namespace}).Destination(c.Manifests)
	return manifest.ObjectName(o) == manifest.ObjectName(to)
}

func (c *checker) judgeCalls() {
	for _, key := range slices.SortedFunc(maps.Keys(c.history.measured), func(a, b measuredKey) int {
		return comparePairs(a.ClientDestinationPair, b.ClientDestinationPair)
	}) {
		c.judgeMeasured(c.history.measured[key])
	}
	for _, key := range slices.SortedFunc(maps.Keys(c.history.calls), comparePairs) {
		if call := c.history.calls[key]; key.MetricReporter == traffic.ReporterWaypoint {
			c.judgeAtWaypoint(call)
		} else if c.covers(key.Namespace) {
			c.judgeAtPod(call)
		}
	}
}

// locate returns the subject of a call that is known to have gone to e's
// destination, and the object whose policies apply to it.
func (c *checker) locate(e traffic.ClientDestinationPair) (*subject, istio.Object) {
	to := istio.Object{Kind: "Workload", Namespace: e.Namespace, Name: cmp.Or(e.Workload, "*")}
	if e.MetricReporter == traffic.ReporterWaypoint && e.Service != "" {
		to = istio.Object{Kind: "Host", Namespace: e.Namespace, Name: e.Service}
	}
	entry := entryFor(e)
	owner, ok := entry.Destination(c.Manifests)
	w := entry.Workload(c.Manifests)
	switch {
	case !ok:
		owner = to
	case w != nil:
		to.Name = w.Name
	case e.Service != "":
		to = owner
	}
	return c.subject(owner), to
}

func (c *checker) judgeMeasured(m *measuredCall) {
	s, to := c.locate(m.ClientDestinationPair)
	if !c.covers(to.Namespace) {
		return
	}
	proxy := c.waypointOf(to, c.gatewayOf(m.Waypoint, to), m.Protocol == "tcp")
	if proxy == nil {
		return
	}
	cover := c.coverageOf(to, proxy, m.Waypoint, m.Protocol)
	if m.version != cover.version {
		return
	}
	c.addEnforcer(s, proxy)
	s.received = true
	key := measuredClient{manifest.ObjectName(to), m.Protocol, m.ClientIdentity}
	c.measured[key] = c.measured[key] || m.allowed
	from := describeClient(m.ClientDestinationPair, to)
	if m.opens && !c.AllowWidening {
		c.opens(s, "calls from "+from)
	}
	switch {
	case m.ClientIdentity == dryrun.Overflow:
		s.add(kindLabels, "the waypoint reached its limit of dry-run series, so some callers are not named")
	case m.breaks:
		s.add(kindDenied, "calls from %s would be denied", from)
	case m.allowed && c.survivesDeletion(s, c.atPorts(proxy, nil), entryFor(m.ClientDestinationPair), from):
		first := c.history.firstSeen(m.present)
		if !cover.complete { // it may be the measurement that is new
			first = c.history.End
		}
		if cover.complete || !c.history.hasStandardCall(m) {
			s.sawCaller(m.ClientIdentity, first)
		}
	}
}

// hasStandardCall reports whether Istio's standard metrics show the calls of m.
func (h *CallHistory) hasStandardCall(m *measuredCall) bool {
	return h.calls[m.ClientDestinationPair] != nil
}

// gatewayOf returns the Gateway of the waypoint Deployment that reported a call,
// or "" if that is the one that the input gives the destination.
func (c *checker) gatewayOf(deployment string, to istio.Object) string {
	namespace, name, _ := strings.Cut(deployment, "/")
	if c.Manifests.GatewayByName(namespace, name) == nil && c.routes.Serves(deployment, to) &&
		c.waypointOf(to, "", false) != nil {
		return ""
	}
	return deployment
}

func describeClient(e traffic.ClientDestinationPair, to istio.Object) string {
	from := e.ClientIdentity
	if from == "" {
		from = cmp.Or(e.SourceWorkload, "a client") + " without an identity"
	}
	if to.Kind == "Workload" && e.Service == "" {
		from += " to the pods' own addresses"
	}
	return from
}

func (c *checker) judgeAtWaypoint(call *call) {
	e := entryFor(call.ClientDestinationPair)
	if c.routes.IsPodAddress(e) {
		s, to := c.locate(call.ClientDestinationPair)
		c.judgeCandidate(call, s, to, true)
		return
	}
	candidates := c.routes.Candidates(e)
	certain := len(candidates) == 1 && call.Service != ""
	switch {
	case len(candidates) > 0:
	case call.Service != "":
		s, to := c.locate(call.ClientDestinationPair)
		c.judgeCandidate(call, s, to, true)
	default: // the route is not in the input, or a label was dropped
		for _, s := range c.Manifests.Mesh.Services {
			if c.routes.Serves(call.Waypoint, s.Object) {
				candidates = append(candidates, s.Object)
			}
		}
	}
	for _, to := range candidates {
		c.judgeCandidate(call, c.subject(to), to, certain)
	}
}

// judgeCandidate judges call at the waypoint of to. Unless certain is true, the
// client may have called another destination.
func (c *checker) judgeCandidate(call *call, s *subject, to istio.Object, certain bool) {
	if !c.covers(to.Namespace) {
		return
	}
	tcp := call.Protocol == "tcp"
	current := c.waypointOf(to, "", tcp)
	reporter := c.waypointOf(to, c.gatewayOf(call.Waypoint, to), tcp)
	// The input may lack the label, or describe a move to another waypoint.
	if reporter != nil && (current == nil || scrapeName(reporter) != scrapeName(current)) {
		if current == nil || call.active.since(c.start) {
			c.judgeAt(call, s, to, reporter, certain)
		}
	}
	if current != nil {
		c.judgeAt(call, s, to, current, certain)
	}
	// The pods' policies alone would seem to restrict the clients, which they never see.
	onlyAtPods := current == nil && s.pending && (reporter == nil || !c.appliedAt(reporter).any)
	if onlyAtPods && certain && entryFor(call.ClientDestinationPair).ShowsMissingWaypoint(c.Manifests, to) {
		s.add(kindUndecided, "%v", traffic.MissingWaypointError(c.Manifests, to))
	}
	if certain && !c.isInInput(to) && to.Kind != "Workload" &&
		(len(s.enforcers) > 0 || c.hasPolicyAtGateway(call.Waypoint)) {
		c.notInInput(s)
	}
	s.received = s.received || (certain && call.succeeded())
}

// hasPolicyAtGateway reports whether a policy applies to all traffic of the given
// waypoint, or of any waypoint if the name is empty.
func (c *checker) hasPolicyAtGateway(waypoint string) bool {
	if waypoint == "" {
		return c.Manifests.AnyPolicyTargetsGateway()
	}
	p := c.waypointOf(istio.Object{Kind: "Workload"}, waypoint, false)
	return p != nil && c.appliedAt(p).any
}

// judgeAt judges call at one waypoint.
func (c *checker) judgeAt(call *call, s *subject, to istio.Object, proxy *proxypath.Proxy, certain bool) {
	policies := c.appliedAt(proxy)
	if !policies.any {
		if certain && call.succeeded() && call.ClientIdentity != "" {
			s.sawCaller(call.ClientIdentity, c.history.firstSeen(call.present))
		}
		return
	}
	c.addEnforcer(s, proxy)
	c.markReported(s, proxy, call)
	cover := c.coverageOf(to, proxy, call.Waypoint, call.Protocol)
	allowed, measured := c.measured[measuredClient{manifest.ObjectName(to), call.Protocol, call.ClientIdentity}]
	switch {
	case cover.other:
		s.add(kindOtherPolicies, "the waypoint %s is evaluating other policies than those in the input; "+
			"apply the input, and include every policy of this destination and any trust domain aliases", scrapeName(proxy))
	case !cover.complete:
	case measured && !allowed && len(call.backends) == 0:
		return // the policies denied every call
	case !measured && call.active.since(c.start) && (!certain || call.lacksIdentity) && call.Protocol == "http":
		return // the counter would show a call to this destination
	}
	if call.lacksIdentity {
		s.add(kindLabels, "series from the waypoint have no source_principal label, or it is \"unknown\"")
		return
	}
	proxies := c.atPorts(proxy, c.servicePorts(to, call, certain))
	c.judge(call, s, to, proxies, evidence{cover: cover, measured: measured, certain: certain})
}

// servicePorts returns the ports of to that call may have used.
func (c *checker) servicePorts(to istio.Object, call *call, certain bool) (ports []uint16) {
	if call.Port != 0 && certain {
		return []uint16{call.Port}
	}
	for _, p := range c.Manifests.Ports(to) {
		if p.HTTP == (call.Protocol == "http") || c.Manifests.IsSniffed(to, p.Number) {
			ports = append(ports, p.Number)
		}
	}
	return ports
}

// atPorts returns a copy of p for each port, or one with an unknown port.
func (c *checker) atPorts(p *proxypath.Proxy, ports []uint16) (all []*proxypath.Proxy) {
	if len(ports) == 0 {
		ports = []uint16{0}
	}
	for _, port := range ports {
		at := *p
		at.Port = port
		all = append(all, &at)
	}
	return all
}

func (c *checker) markReported(s *subject, p *proxypath.Proxy, call *call) {
	if s.reported[p.Enforcer] == nil {
		s.reported[p.Enforcer] = make(stepSet, c.history.stepCount)
	}
	s.reported[p.Enforcer].add(call.present)
}

func (c *checker) judgeAtPod(call *call) {
	c.hasPodCalls = true
	s, to := c.locate(call.ClientDestinationPair)
	s.received = s.received || call.succeeded()
	c.judgeAtPodOf(s, call, to)
	w := entryFor(call.ClientDestinationPair).Workload(c.Manifests)
	if w == nil {
		return
	}
	// A pod's proxy names one of the Services that select it, and it may be wrong.
	for _, service := range c.Manifests.ServicesOf(w) {
		if other := c.subject(service.Object); other != s && len(service.Selector) > 0 {
			// The call is no evidence for policies at that Service's waypoint.
			p := c.waypointOf(service.Object, "", false)
			other.received = other.received || (call.succeeded() && (p == nil || !c.appliedAt(p).pending))
			c.judgeAtPodOf(other, call, to)
		}
	}
}

// judgeAtPodOf adds to s the judgment of a call that a pod's proxy reported.
func (c *checker) judgeAtPodOf(s *subject, call *call, to istio.Object) {
	e := entryFor(call.ClientDestinationPair)
	w := e.Workload(c.Manifests)
	if to.Kind == "Workload" && w == nil && c.reachesPods(to.Namespace, false) {
		c.notInInput(s)
	}
	var proxies []*proxypath.Proxy
	for _, p := range c.proxiesTo(to, "", call.Protocol == "tcp") {
		if p == nil || p.Enforcer == istio.ByWaypoint {
			if p == nil {
				proxies = append(proxies, nil)
			}
			continue
		}
		c.addEnforcer(s, p)
		c.markReported(s, p, call)
		direct := withoutPrecedingProxies(p)
		direct.ReceivesPlaintext = call.ClientIdentity == ""
		proxies = append(proxies, c.atPorts(direct, c.podPorts(e, w, call))...)
	}
	if call.lacksIdentity && len(s.enforcers) > 0 {
		s.add(kindLabels, "series from the pods' proxy have no source_principal label")
		return
	}
	if w != nil && call.ClientIdentity == "" && call.succeeded() && c.requiresMTLS(w, c.podPorts(e, w, call)) {
		s.add(kindDenied, "calls from %s would be denied by a STRICT PeerAuthentication",
			describeClient(call.ClientDestinationPair, to))
		return
	}
	c.judge(call, s, to, proxies, evidence{certain: true})
}

// withoutPrecedingProxies returns a copy of p for a client that connects to it with
// mutual TLS.
func withoutPrecedingProxies(p *proxypath.Proxy) *proxypath.Proxy {
	direct := *p
	direct.WaypointIdentity = ""
	direct.PrecedingRules = nil
	direct.ReceivesPlaintext = false
	direct.RejectionReason = ""
	return &direct
}

// podPorts returns the ports of w that call may have used, or nil for any port.
func (c *checker) podPorts(e *traffic.LogEntry, w *istio.Workload, call *call) (ports []uint16) {
	if port := e.ScrapePort(c.Manifests); port != 0 && call.Port == 0 {
		c.note(call.SourceWorkload + " is assumed to call only the port in each pod's prometheus.io/port annotation.")
		return []uint16{port}
	}
	if call.Port != 0 {
		return []uint16{call.Port}
	}
	service, ok := e.ServiceObject()
	if s := c.Manifests.Service(service); !ok || w == nil || s == nil || s.Headless {
		return nil
	}
	for _, p := range c.Manifests.Ports(service) {
		ports = append(ports, c.Manifests.PodPort(service, p.Number, w))
	}
	return ports
}

// requiresMTLS reports whether w rejects plaintext on all of the given ports.
func (c *checker) requiresMTLS(w *istio.Workload, ports []uint16) bool {
	if len(ports) == 0 {
		ports = []uint16{0}
	}
	return !slices.ContainsFunc(ports, func(port uint16) bool {
		return slices.ContainsFunc(c.Manifests.MTLSModes(w, port), func(m manifest.MTLSSetting) bool {
			return m.Mode != manifest.MTLSStrict
		})
	})
}

// evidence is what is known of a call besides its standard series.
type evidence struct {
	cover    coverage
	measured bool // the waypoint's counter has the client
	certain  bool // the client called this destination
}

// judge adds to s what enforcing would do to call, which passed one of proxies.
func (c *checker) judge(call *call, s *subject, to istio.Object, proxies []*proxypath.Proxy, known evidence) {
	e := entryFor(call.ClientDestinationPair)
	from := describeClient(call.ClientDestinationPair, to)
	var policies applied
	for _, p := range proxies {
		if p != nil {
			a := c.appliedAt(p)
			delete(c.applied, p) // p is a copy
			policies.narrows = policies.narrows || a.narrows
			policies.pendingAllow = policies.pendingAllow || a.pendingAllow
		}
	}
	today, future := decide(c.today, proxies, e), decide(c.future, proxies, e)
	if call.refused.since(c.start) && known.certain && known.cover.version == "" && policies.pendingAllow &&
		today.Decision == traffic.Allowed && future.Decision == traffic.Allowed && !c.AllowWidening {
		s.add(kindOtherPolicies, "some calls from %s are denied by a policy that is not in the input, and enforcing may allow them; add that policy", from)
	}
	// If the call is already denied, enforcing the policies cannot break it.
	if !call.succeeded() && (!call.unconnected || today.Decision == traffic.Denied) {
		return
	}
	if c.unpassed != nil && future.Decision != traffic.Denied {
		future = decide(c.unpassed, proxies, e)
	}
	if known.certain && future.Decision != traffic.Denied && !c.survivesDeletion(s, proxies, e, from) {
		return
	}
	switch {
	case known.cover.complete && known.measured:
		// The counter has the decision for each of the client's calls.
	case future.Decision == traffic.Allowed && (future.ExtAuthzProvider == "" || !policies.narrows):
	case future.Decision == traffic.Denied && known.certain:
		s.add(kindDenied, "calls from %s would be denied", from)
		return
	case !policies.narrows:
		c.note("Policies without the dry-run annotation are assumed to be enforced already.")
	default:
		c.undecided(s, from, future, known)
		return
	}
	if (known.certain || known.measured || future.Decision == traffic.Allowed) && !c.isWaypoint(e) {
		s.sawCaller(describeClient(call.ClientDestinationPair, istio.Object{}), c.history.firstSeen(call.present))
	}
}

// survivesDeletion reports whether deleting the replaced policies is known to deny
// no further call like e. Otherwise, it adds a reason to s. A waypoint's counter
// cannot show this, because it counts those policies as enforced.
func (c *checker) survivesDeletion(s *subject, proxies []*proxypath.Proxy, e *traffic.LogEntry, from string) bool {
	if c.final == nil {
		return true
	}
	switch decide(c.final, proxies, e).Decision {
	case traffic.Allowed:
		return true
	case traffic.Denied:
		s.add(kindDenied, "calls from %s would be denied once the replaced policies are deleted", from)
		return false
	default:
	}
	for _, p := range proxies {
		if p == nil {
			continue
		}
		policies := slices.DeleteFunc(slices.Clone(c.future.Manifests.PoliciesFor(&p.Target.Target)),
			func(policy istio.Policy) bool { return !p.Target.IsSelectedBy(policy.Namespace, policy.Spec) })
		if !traffic.KeepsRules(policies, e.ClientIdentity) {
			s.add(kindUndecided, "a replaced policy has a rule for %s that its replacement lacks; copy the rule, or replay an access log", from)
			return false
		}
	}
	return true
}

func (c *checker) undecided(s *subject, from string, future traffic.ReplayResult, known evidence) {
	switch {
	case future.ExtAuthzProvider != "":
		s.add(kindUndecided, "the decision for calls from %s depends on extension provider %q", from,
			future.ExtAuthzProvider)
	case known.cover.version != "" && !known.cover.complete:
		s.add(kindMeasuring, "the waypoint has not evaluated these policies on all replicas for %s yet",
			model.Duration(c.StableFor))
	case known.cover.complete:
		s.add(kindUndecided, "%s has made no call since the dry-run policies were applied, and its earlier calls may be denied", from)
	case future.Decision == traffic.Denied:
		s.add(kindUndecided, "calls from %s would be denied if they came through a route of this Service, which Istio's standard metrics do not record", from)
	default:
		s.add(kindUndecided, "the decision for calls from %s depends on the %s, which Istio's standard metrics do not record; "+
			"measure dry-run policies on gowaypoint, or replay an access log", from, future.Explain())
	}
}

// isWaypoint reports whether the client of e is a waypoint, which reports the real
// clients itself.
func (c *checker) isWaypoint(e *traffic.LogEntry) bool {
	client, _ := istioname.ParsePrincipal(e.ClientIdentity)
	o, _ := e.Destination(c.Manifests)
	s := c.Manifests.Service(o)
	if s != nil && s.Waypoint != nil && e.HasClientIdentity(c.Manifests.WaypointPrincipal(*s.Waypoint)) {
		return true
	}
	g := c.Manifests.GatewayByName(client.Namespace, client.ServiceAccount)
	return g != nil && g.IsWaypoint()
}

// decide returns the decision for e that all of proxies agree on, or else an
// unknown one. A nil proxy allows everything.
func decide(r *traffic.Replayer, proxies []*proxypath.Proxy, e *traffic.LogEntry) traffic.ReplayResult {
	unknown := func(text string) traffic.ReplayResult {
		return traffic.ReplayResult{Decision: traffic.Unknown, Explain: func() string { return text }}
	}
	out := traffic.ReplayResult{Decision: traffic.Allowed}
	for i, p := range proxies {
		one := traffic.ReplayResult{Decision: traffic.Allowed}
		if p != nil {
			var err error
			if one, err = r.DecideAt(p, e); err != nil {
				return unknown("validity of a policy (" + err.Error() + ")")
			}
		}
		switch {
		case one.Decision == traffic.Unknown:
			return one
		case i > 0 && one.Decision != out.Decision:
			return unknown("port or the pod")
		case i == 0 || one.ExtAuthzProvider != "":
			out = one
		}
	}
	return out
}

// checkReporters compares the two ends of a waypoint's connections, to find a
// proxy whose calls are missing from Prometheus.
func (c *checker) checkReporters() {
	atPods, backends := map[string]bool{}, map[string]bool{}
	for e, call := range c.history.calls {
		if e.MetricReporter == traffic.ReporterDestination {
			atPods[e.Namespace+"/"+e.Workload] = true
			continue
		}
		backends[e.Service] = true
		maps.Copy(backends, call.backends)
	}
	for _, key := range slices.SortedFunc(maps.Keys(c.history.calls), comparePairs) {
		call := c.history.calls[key]
		s, _ := c.locate(key)
		if key.MetricReporter == traffic.ReporterWaypoint {
			for _, pods := range slices.Sorted(maps.Keys(call.backends)) {
				if s.enforcers[ztunnelName] != nil && !atPods[pods] && c.isAmbient(pods) {
					s.add(kindGap, "the waypoint called %s, but Prometheus has no %s for it from ztunnel", pods,
						tcpOpenedMetric)
				}
			}
			continue
		}
		p := c.waypointOf(s.object, "", false)
		if p == nil || !call.succeeded() || !c.appliedAt(p).any || key.Service == "" ||
			key.ClientIdentity != proxypath.WaypointIdentity(c.Manifests, p) {
			continue
		}
		if !backends[key.Service] && !backends[key.Namespace+"/"+key.Workload] &&
			!c.coverageOf(s.object, p, "", "http").complete {
			s.add(kindGap, "the waypoint called the pods, but Prometheus has no %s or %s for it", requestsMetric,
				tcpOpenedMetric)
		}
	}
}

func (c *checker) isAmbient(workload string) bool {
	namespace, name, _ := strings.Cut(workload, "/")
	w := entryFor(traffic.ClientDestinationPair{Namespace: namespace, Workload: name}).Workload(c.Manifests)
	return w == nil || w.Mode == istio.Ambient || w.Mode == istio.ModeUnknown
}
