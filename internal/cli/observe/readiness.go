package observe

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/prometheus/common/model"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/proxypath"
	"github.com/gowaypoint/gowaypoint/authz/x/traffic"
)

// A ReadinessStatus indicates whether a Service's policies are safe to enforce.
type ReadinessStatus string

// These are the possible readiness statuses. NotReadyYet, which means that
// there is evidence against enforcement, takes precedence over Undetermined,
// which means that evidence is missing.
const (
	Ready        ReadinessStatus = "READY"
	NotReadyYet  ReadinessStatus = "NOT YET"
	Undetermined ReadinessStatus = "CANNOT TELL"
)

// A ReadinessResult states whether the dry-run policies of one destination are
// safe to enforce. The destination is a Service, a ServiceEntry, or a workload
// that is called directly.
type ReadinessResult struct {
	Target string          `json:"for"`
	Status ReadinessStatus `json:"status"`
	// AllowedCallerCount is the number of client identities that the policies
	// allow.
	AllowedCallerCount int              `json:"callers"`
	Reasons            []NotReadyReason `json:"reasons"`
}

// A NotReadyReason explains why a Service's policies are not yet known to be
// safe to enforce.
type NotReadyReason struct {
	// Category is denied, new-caller, undecided, gap, no-traffic, cronjob or
	// incomplete.
	Category string `json:"kind"`
	Message  string `json:"message"`
}

// A PolicyReadinessChecker evaluates policies against the calls in a
// [CallHistory] to determine whether they are safe to enforce.
type PolicyReadinessChecker struct {
	// PolicyReplayer are the policies to evaluate. They must not have dry-run
	// annotations; see [RemoveDryRunAnnotations].
	PolicyReplayer *traffic.Replayer
	// RequiredStablePeriod is how long the history must be free of gaps and new
	// callers.
	RequiredStablePeriod time.Duration
	// IgnoreCronJobs lists the CronJobs, as NAMESPACE/NAME, that are not
	// treated as potential callers.
	IgnoreCronJobs []string
}

// RemoveDryRunAnnotations removes the dry-run annotation from every policy in
// set. It must be called before the policies are evaluated.
func RemoveDryRunAnnotations(set *manifest.Set) {
	for i := range set.Policies {
		p := &set.Policies[i]
		p.Annotations = maps.Clone(p.Annotations)
		delete(p.Annotations, istio.DryRun)
	}
}

// ListNamespacesToQuery returns the namespaces whose metrics are needed to run
// a [PolicyReadinessChecker] on the policies in set.
func ListNamespacesToQuery(set *manifest.Set) []string {
	all := map[string]bool{}
	for _, s := range set.Mesh.Services {
		if all[s.Namespace] = true; s.Waypoint != nil {
			all[s.Waypoint.Namespace] = true
		}
	}
	for _, p := range set.Policies {
		all[p.Namespace] = true
	}
	return slices.Sorted(maps.Keys(all))
}

// A destinationReadiness holds the observed calls to one Service or workload,
// and the result of checking whether its policies are safe to enforce.
type destinationReadiness struct {
	*ReadinessResult
	destinationRef istio.Object
	calls          []*traffic.ObservedTrafficSummary
}

func (s *destinationReadiness) addNotReadyReason(kind, format string, args ...any) {
	reason := NotReadyReason{kind, fmt.Sprintf(format, args...)}
	if n := len(s.Reasons); n == 0 || s.Reasons[n-1] != reason {
		s.Reasons = append(s.Reasons, reason)
	}
	if kind == "denied" || kind == "new-caller" {
		s.Status = NotReadyYet
	} else if s.Status == Ready {
		s.Status = Undetermined
	}
}

// CheckAllServicesAndWorkloads checks, for each Service or workload that has a
// policy, whether the calls in h show that its policies are safe to enforce. It
// also returns the names of the destinations that have no policy.
func (c *PolicyReadinessChecker) CheckAllServicesAndWorkloads(
	h *CallHistory,
) (results []ReadinessResult, unprotected []string) {
	set := c.PolicyReplayer.Manifests
	subjects := map[string]*destinationReadiness{}
	get := func(o istio.Object) *destinationReadiness {
		name := manifest.ObjectName(o)
		if subjects[name] == nil {
			subjects[name] = &destinationReadiness{
				ReadinessResult: &ReadinessResult{Target: name, Status: Ready, Reasons: []NotReadyReason{}},
				destinationRef:  o,
			}
		}
		return subjects[name]
	}
	for _, s := range set.Mesh.Services {
		if !set.IsGateway(s.Namespace, s.Selector) {
			get(s.Object)
		}
	}
	for _, o := range set.Targets() {
		if o.Kind == "Service" || o.Kind == "ServiceEntry" {
			get(o)
		}
	}
	for i := range h.ObservedServiceCalls {
		call := &h.ObservedServiceCalls[i]
		o, ok := call.ToLogEntry().Destination(set)
		if !ok {
			o = istio.Object{Kind: "Workload", Namespace: call.Namespace, Name: call.Workload}
		}
		if o.Name == "" {
			o = istio.Object{Kind: "Host", Namespace: call.Namespace, Name: call.Service}
		}
		s := get(o)
		s.calls = append(s.calls, call)
	}
	slow := slices.DeleteFunc(slices.Clone(set.CronJobs()), func(job manifest.CronJob) bool {
		return slices.Contains(c.IgnoreCronJobs, job.Namespace+"/"+job.Name) ||
			cronRunsWithin(job.Schedule, c.RequiredStablePeriod, h.End)
	})
	for _, name := range slices.Sorted(maps.Keys(subjects)) {
		s := subjects[name]
		enforcers, err := c.findEnforcingProxies(s.destinationRef)
		if err != nil {
			s.addNotReadyReason("undecided",
				"it receives traffic but is not in the input; add its Service, ServiceEntry or workload manifest")
		} else if len(enforcers) == 0 {
			unprotected = append(unprotected, name)
			continue
		} else {
			c.evaluateObservedTraffic(s, h, c.checkScrapeGaps(s, h, enforcers))
			c.checkCronJobs(s, slow)
		}
		for _, warning := range h.Warnings {
			s.addNotReadyReason("incomplete", "the metrics may be incomplete: Prometheus warned %q", warning)
		}
		results = append(results, *s.ReadinessResult)
	}
	return results, unprotected
}

// findEnforcingProxies returns the proxies on the paths to o that enforce at
// least one policy.
func (c *PolicyReadinessChecker) findEnforcingProxies(o istio.Object) (proxies []proxypath.Proxy, err error) {
	set := c.PolicyReplayer.Manifests
	plan, err := proxypath.FindPossiblePaths(set, proxypath.ClientAndDestinationOptions{
		TargetOptions:       manifest.TargetOptions{TargetName: manifest.ObjectName(o)},
		DefaultPodMode:      c.PolicyReplayer.DefaultPodMode,
		SkipTargetNameCheck: true,
	})
	if err != nil {
		return nil, err
	}
	for _, w := range plan.Paths {
		for _, p := range w.Proxies {
			rules, err := istio.Compile(set.PoliciesFor(&p.Target.Target), p.Target.Target)
			if err != nil {
				return nil, err
			}
			if rules.Allow.Enforced != nil || rules.Deny.Enforced != nil || len(rules.Custom) > 0 {
				proxies = append(proxies, p)
			}
		}
	}
	return proxies, nil
}

// checkScrapeGaps checks that Prometheus has continuous metrics from enforcers,
// the proxies that enforce the policies of the Service s. If there are gaps,
// some calls may have been missed, so it adds a [NotReadyReason] to s.
//
// It returns the index of the first time interval in h by which every one of
// those proxies had been scraped.
func (c *PolicyReadinessChecker) checkScrapeGaps(
	s *destinationReadiness, h *CallHistory, enforcers []proxypath.Proxy,
) (firstScraped int) {
	scraped := map[string]timeIntervalSet{}
	for _, p := range enforcers {
		name, reporter, proxy := "ztunnel or the sidecars", traffic.ReporterDestination, sharedZtunnelProxyName
		if p.Enforcer != istio.ByZtunnel {
			proxy = p.GatewayOrWorkload.Namespace + "/" + p.GatewayOrWorkload.Name
		}
		if p.Enforcer == istio.ByWaypoint {
			name, reporter = "the waypoint", traffic.ReporterWaypoint
		}
		if scraped[name] == nil {
			scraped[name] = make(timeIntervalSet, h.stepCount)
		}
		scraped[name].unionWith(h.scrapedIntervalsByProxy[proxy])
		for _, call := range s.calls {
			if call.MetricReporter == reporter {
				scraped[name].unionWith(h.countsByClientAndDestination[call.ClientDestinationPair].activeTimeIntervals)
			}
		}
	}
	for _, name := range slices.Sorted(maps.Keys(scraped)) {
		firstScraped = max(firstScraped, slices.Index(scraped[name], true))
		switch gaps := h.findPeriodsWithoutMetrics(scraped[name], h.stepAt(h.End.Add(-c.RequiredStablePeriod))); {
		case !slices.Contains(scraped[name], true):
			s.addNotReadyReason("gap", "Prometheus has no metrics from %s", name)
		case len(gaps) == 1:
			s.addNotReadyReason("gap", "Prometheus has no metrics for %s from %s", name, gaps[0])
		case len(gaps) > 1:
			s.addNotReadyReason("gap",
				"Prometheus has no metrics from %s for %d periods, most recently from %s", name,
				len(gaps), gaps[len(gaps)-1])
		}
	}
	return firstScraped
}

func (c *PolicyReadinessChecker) evaluateObservedTraffic(
	s *destinationReadiness, h *CallHistory, firstScraped int,
) {
	set := c.PolicyReplayer.Manifests
	firstSeen := map[string]time.Time{}
	received := false
	for _, call := range s.calls {
		if call.Denied {
			// This call is already denied, so enforcing the policies cannot
			// break it.
			continue
		}
		received = true
		e, client := call.ToLogEntry(), call.ClientIdentity
		if client == "" {
			client = cmp.Or(call.SourceWorkload, "a client") + " without an identity"
		}
		from := client
		if target, _ := e.Target(set); target.Kind == "Workload" {
			from += " to the pods' own addresses"
		}
		switch decision, err := c.PolicyReplayer.Decide(e); {
		case err != nil:
			s.addNotReadyReason("undecided", "calls from %s cannot be evaluated: %v", from, err)
		case decision.Decision == traffic.Denied:
			s.addNotReadyReason("denied", "calls from %s would be denied", from)
		case decision.Decision == traffic.Unknown:
			s.addNotReadyReason("undecided",
				"the decision for calls from %s depends on the %s, which metrics do not record; replay an access "+
					"log instead", from, decision.Explain())
		case decision.ExtAuthzProvider != "":
			s.addNotReadyReason("undecided",
				"the decision for calls from %s depends on extension provider %q", from,
				decision.ExtAuthzProvider)
		default:
			if svc := set.Service(s.destinationRef); svc != nil && svc.Waypoint != nil &&
				e.HasClientIdentity(set.WaypointPrincipal(*svc.Waypoint)) {
				continue // The waypoint reports the real clients.
			}
			if first, ok := firstSeen[client]; !ok || call.FirstSeen.Before(first) {
				firstSeen[client] = call.FirstSeen
			}
		}
	}
	if !received {
		s.addNotReadyReason("no-traffic", "no traffic was observed")
	}
	s.AllowedCallerCount = len(firstSeen)
	for _, client := range slices.Sorted(maps.Keys(firstSeen)) {
		// A caller that appears in the first step with data may have been
		// calling for much longer.
		if first := firstSeen[client]; first.After(h.End.Add(-c.RequiredStablePeriod)) &&
			first.After(h.stepEnd(firstScraped)) {
			s.addNotReadyReason("new-caller",
				"%s first called within the last %s, so more callers may appear", client,
				model.Duration(c.RequiredStablePeriod))
		}
	}
}

// checkCronJobs marks the Service s as not ready for policy enforcement if its
// policies might deny calls from one of the given CronJobs. These jobs run so
// rarely that their calls may be missing from the collected metrics. Each such
// job adds a separate reason to s.
func (c *PolicyReadinessChecker) checkCronJobs(s *destinationReadiness, jobs []manifest.CronJob) {
	policies := *c.PolicyReplayer
	policies.TargetOptions.TargetName = s.Target
	for _, job := range jobs {
		call := traffic.ObservedTrafficSummary{
			ClientDestinationPair: traffic.ClientDestinationPair{
				ClientIdentity: policies.Manifests.ServiceAccountPrincipal(job.Namespace, job.ServiceAccount),
			},
			Count: 1,
		}
		if decision, err := policies.Decide(call.ToLogEntry()); err != nil || decision.Decision != traffic.Allowed {
			s.addNotReadyReason("cronjob",
				"CronJob %s/%s (%q) runs less often than every %s and may be denied; if it does not call this "+
					"Service, pass --ignore-cronjob %[1]s/%[2]s",
				job.Namespace, job.Name, job.Schedule, model.Duration(c.RequiredStablePeriod))
		}
	}
}
