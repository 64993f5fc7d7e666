package rollout

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/kube/kubectl"
	"github.com/gowaypoint/gowaypoint/internal/kube/replicas"
	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
	"github.com/gowaypoint/gowaypoint/internal/shared/lazyregexp"
	"github.com/gowaypoint/gowaypoint/internal/tools/cluster/trafficdiff"
	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/admin"
	"github.com/gowaypoint/gowaypoint/waypoint/diagnosis"
	"github.com/gowaypoint/gowaypoint/waypoint/status/problems"
)

// A proxyStatus holds the state that one replica reports on its admin port.
type proxyStatus struct {
	pod          string
	image        string
	ready        bool
	err          error
	version      string
	isEnvoy      bool
	istioVersion string             // that the proxy reports to istiod
	topSnapshot  *admin.TopResponse // nil if the proxy is Envoy
	certExpiry   time.Time          // zero if there is no certificate
	requestCount float64
	isIdle       bool          // no client is connected; Envoy does not report that
	drain        time.Duration // how long it keeps serving after SIGTERM

	policies    *loadedPolicies // nil if policiesErr is set
	policiesErr error
	clusters    []byte // a dump of their names, or nil if clustersErr is set
	clustersErr error
	// parsedClusters caches the result of [proxyStatus.serviceClusters].
	parsedClusters []istioname.Cluster
	// hasRejectedListener is true if the proxy is Envoy and has rejected the latest
	// version of a listener. It is unknown if rejectionErr is set.
	hasRejectedListener bool
	rejectionErr        error
	// traffic is nil unless some replica has recent failures.
	traffic trafficdiff.Sample

	// hasWorkingSibling is whether another replica serves clients.
	hasWorkingSibling bool

	labels      map[string]string // of the pod
	gracePeriod *int              // of the pod, in seconds
}

// adminTimeout limits each request, so that one unresponsive replica delays the
// report only briefly.
const adminTimeout = 5 * time.Second

// readProxyStatuses queries the admin ports of all running pods, a few at a
// time. It watches them briefly if one has recent failures.
func readProxyStatuses(ctx context.Context, k kubectl.Command, namespace string, pods []replicas.Pod) []*proxyStatus {
	var proxies []*proxyStatus
	for i := range pods {
		if !pods[i].Running() || pods[i].Terminating() {
			continue
		}
		proxies = append(proxies, &proxyStatus{
			pod:         pods[i].Name(),
			image:       pods[i].Image(),
			ready:       pods[i].Ready(),
			labels:      pods[i].Metadata.Labels,
			gracePeriod: pods[i].Spec.GracePeriodSeconds,
		})
	}
	forEach(len(proxies), func(i int) {
		proxies[i].err = replicas.ReadAdmin(ctx, k, namespace, proxies[i].pod, adminTimeout,
			proxies[i].read)
	})
	identifyRoutes(ctx, k, proxies)
	if !slices.ContainsFunc(proxies, func(p *proxyStatus) bool { return len(p.recentFailures()) > 0 }) {
		return proxies
	}
	forEach(len(proxies), func(i int) {
		if p := proxies[i]; p.err == nil && p.topSnapshot != nil {
			p.err = replicas.ReadAdmin(ctx, k, namespace, p.pod, adminTimeout,
				func(get func(string) ([]byte, error)) (err error) {
					p.traffic, err = trafficdiff.SampleReplica(ctx, get, failureWatchTime)
					return err
				})
		}
	})
	return proxies
}

// read fills in p, except for its traffic.
func (p *proxyStatus) read(get func(path string) ([]byte, error)) error {
	if err := p.readAdminEndpoints(get); err != nil {
		return err
	}
	p.policies, p.policiesErr = readLoadedPolicies(get)
	p.clusters, p.clustersErr = get("config_dump?resource=dynamic_active_clusters&mask=cluster.name")
	if p.isEnvoy {
		p.hasRejectedListener, p.rejectionErr = readListenerRejection(get)
	}
	return nil
}

// readListenerRejection reports whether an Envoy has rejected a listener. Envoy
// forgets the error with the next update, so a corrected mistake does not count.
func readListenerRejection(get trafficdiff.AdminGetter) (bool, error) {
	body, err := get("config_dump?resource=dynamic_listeners&mask=error_state.details")
	if err != nil {
		return false, err
	}
	var dump jsonObject
	if err := json.Unmarshal(body, &dump); err != nil {
		return false, err
	}
	return slices.ContainsFunc(listAt(dump, "configs"), func(listener any) bool {
		return stringAt(listener, "error_state", "details") != ""
	}), nil
}

// trafficMetrics selects the metrics that the two patterns below read.
const trafficMetrics = "istio_(requests|tcp_connections_opened)_total|waypoint_hbone_connections_active"

var (
	requestCounterPattern = lazyregexp.New(`(?m)^istio_(?:requests|tcp_connections_opened)_total\{.*\} (\S+)$`)
	noConnectionsPattern  = lazyregexp.New(`(?m)^waypoint_hbone_connections_active 0$`)
)

// readAdminEndpoints fills in p from the replica's admin endpoints. It calls
// the function get to request each endpoint.
func (p *proxyStatus) readAdminEndpoints(get func(path string) ([]byte, error)) error {
	decode := func(path string, v any) error {
		body, err := get(path)
		if err != nil {
			return err
		}
		return json.Unmarshal(body, v)
	}
	var info struct {
		Version string `json:"version"` // REVISION/VERSION/Clean/RELEASE/TLS-LIBRARY
		Node    struct {
			Metadata struct {
				IstioVersion string `json:"ISTIO_VERSION"`
				ProxyConfig  struct {
					Drain string `json:"terminationDrainDuration"`
				} `json:"PROXY_CONFIG"`
			} `json:"metadata"`
		} `json:"node"`
	}
	if err := decode("server_info", &info); err != nil {
		return err
	}
	p.version = info.Version
	p.istioVersion = info.Node.Metadata.IstioVersion
	p.drain, _ = time.ParseDuration(info.Node.Metadata.ProxyConfig.Drain) // zero if it is not reported
	parts := strings.Split(info.Version, "/")
	if len(parts) > 1 {
		p.version = parts[1]
	}
	p.isEnvoy = !strings.HasPrefix(parts[len(parts)-1], "go")
	if !p.isEnvoy {
		p.topSnapshot = &admin.TopResponse{}
		if err := trafficdiff.ReadTop(get, p.topSnapshot); err != nil {
			return err
		}
	}
	var certs struct {
		Certificates []struct {
			Chain []struct {
				Expires time.Time `json:"expiration_time"`
			} `json:"cert_chain"`
		} `json:"certificates"`
	}
	if err := decode("certs", &certs); err != nil {
		return err
	}
	for _, c := range certs.Certificates {
		if len(c.Chain) > 0 && (p.certExpiry.IsZero() || c.Chain[0].Expires.Before(p.certExpiry)) {
			p.certExpiry = c.Chain[0].Expires
		}
	}
	text, err := get("stats/prometheus?filter=" + url.QueryEscape(trafficMetrics))
	for _, m := range requestCounterPattern().FindAllSubmatch(text, -1) {
		n, _ := strconv.ParseFloat(string(m[1]), 64) // zero if it is invalid
		p.requestCount += n
	}
	p.isIdle = noConnectionsPattern().Match(text)
	return err
}

// failureWatchTime is how long a replica with recent failures is watched, to
// tell a current fault from one that has been fixed.
const failureWatchTime = 2 * time.Second

func (p *proxyStatus) recentFailures() []diagnosis.FailureCount {
	if p.topSnapshot == nil {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(p.topSnapshot.FailureCounts), func(f diagnosis.FailureCount) bool {
		return p.topSnapshot.TakenAt.Sub(f.LastFailureAt) > trafficdiff.RecentTime
	})
}

// checkFailures reports each recent failure cause of each Service. It is only a
// warning if it has stopped, or comes from a client or an application.
func (r *StatusReport) checkFailures(proxies []*proxyStatus) {
	reported := map[string]bool{}
	add := func(p *proxyStatus, all []diagnosis.FailureCount, result CheckResult, verb string) {
		for _, f := range all {
			if f.Cause == failures.RefusedConfig && p.failsClosed() {
				continue // checkMistakes covers it.
			}
			if key := f.Cause.String() + " " + f.Service; !reported[key] {
				reported[key] = true
				r.addCheck("failures", result, fmt.Sprintf("requests %s with %s: %s", verb, f.Cause, f.Reason),
					cmp.Or(f.TroubleshootingHint, r.kubectlLogsHint(p)))
			}
		}
	}
	var traffic trafficdiff.Sample
	for _, p := range proxies {
		add(p, p.traffic.Faults(trafficdiff.HasWaypointCause), Failed, "are failing")
		traffic = append(traffic, p.traffic...)
	}
	suspects := traffic.FailingServices()
	for _, p := range proxies {
		add(p, p.recentFailures(), Warning, "failed in the last minute")
		for _, f := range p.recentFailures() {
			suspects = append(suspects, f.Service)
		}
	}
	for _, host := range suspects {
		// A client or a route may have sent the requests there.
		n := traffic.Total(func(r *metrics.RouteCounts) bool { return r.Service == host || r.Backend == host })
		if host == "" || n.Requests > n.Errors+n.Denied {
			continue
		}
		addOnce(&r.FailingServices, "%s", host)
		if n.Requests <= 0 {
			addOnce(&r.IdleServices, "%s", host)
		}
	}
}

// checkProxies adds checks to the report that are based on the state that each
// waypoint replica reports on its admin port.
func (r *StatusReport) checkProxies(proxies []*proxyStatus) {
	requests, reached := 0.0, 0
	for _, p := range proxies {
		switch {
		case kubectl.IsForbidden(p.err):
			// Only the replicas know whether requests fail, so nothing else can stand in for this check.
			r.addCheck("proxy", Failed, "cannot query the replicas: "+oneLine(p.err),
				"Run the command with an account that may get and create pods/portforward, such as one with the role edit.")
			return
		case p.err != nil && !p.ready:
			continue // It may not have opened the port yet.
		case p.err != nil:
			r.addCheck("proxy", Failed, "cannot query pod "+p.pod+": "+p.err.Error(), r.kubectlLogsHint(p))
		default:
			p.hasWorkingSibling = slices.ContainsFunc(proxies, func(other *proxyStatus) bool {
				return other != p && other.servesClients()
			})
			r.checkProxy(p)
			requests += p.requestCount
			reached++
		}
	}
	r.checkMistakes(proxies)
	r.checkFailures(proxies)
	r.checkLiftableDenials(proxies)
	message := fmt.Sprintf("requests and TCP connections handled by the current pods: %.0f", requests)
	if requests > 0 {
		r.addPassedCheck("traffic", message)
	} else if reached > 0 {
		r.addCheck("traffic", Warning, message,
			"This is normal for new pods. Otherwise, check that the clients are in the ambient mesh.")
	}
}

// servesClients reports whether the replica shows that some clients can connect.
// Requests from long ago do not, because certificates may have expired since then.
func (p *proxyStatus) servesClients() bool {
	return p.requestCount > 0 && !p.isIdle && !p.rejectsAllClients()
}

// problems returns what the replica reports about itself, which is nothing for Envoy.
func (p *proxyStatus) problems() []problems.Problem {
	if p.topSnapshot == nil {
		return nil
	}
	return p.topSnapshot.Problems
}

func (p *proxyStatus) failsClosed() bool {
	return slices.ContainsFunc(p.problems(), func(problem problems.Problem) bool {
		return problem.Kind == problems.ConfigFailsClosed
	})
}

func (p *proxyStatus) rejectsAllClients() bool {
	return slices.ContainsFunc(p.problems(), func(problem problems.Problem) bool { return problem.AllClients })
}

func (r *StatusReport) kubectlLogsHint(p *proxyStatus) string {
	return "Check its log: " + r.kubectl.CommandLine("logs", "-n", r.Namespace, p.pod)
}

func (r *StatusReport) checkProxy(p *proxyStatus) {
	pod, failure := "pod "+p.pod, Failed
	// A starting pod has no connection or certificate yet, and gets no traffic.
	if !p.ready {
		failure = Warning
	}
	switch {
	case p.topSnapshot == nil:
		r.addNotChecked("proxy", "the configuration errors and failures of "+pod,
			errors.New("it runs Envoy "+p.version))
		r.setLastHint("Check it with: istioctl proxy-status")
	case p.topSnapshot.NotReadyReason != "":
		r.addCheck("proxy", failure,
			pod+" runs gowaypoint "+p.version+" and is not ready: "+p.topSnapshot.NotReadyReason, r.kubectlLogsHint(p))
	default:
		r.addPassedCheck("proxy", pod+" runs gowaypoint "+p.version)
	}
	const caHint = "Check the logs of istiod or your CA."
	expires := p.certExpiry.UTC().Format(time.RFC3339)
	switch {
	case p.certExpiry.IsZero() && p.topSnapshot == nil:
		// Envoy requests none until a Service uses it.
		r.addCheck("certificate", Warning, pod+" has no certificate", caHint)
	case p.certExpiry.IsZero():
		r.addCheck("certificate", failure, pod+" has no certificate", caHint)
	case time.Until(p.certExpiry) <= 0:
		r.addCheck("certificate", Failed, pod+" has a certificate that expired at "+expires, caHint)
	case p.topSnapshot != nil && p.topSnapshot.RootReplaced:
		r.addCheck("certificate", Warning, pod+" has a certificate from a root that the mesh has replaced",
			"Clients that have the new root cannot connect. Restart this pod once the ztunnels have it.")
	default:
		r.addPassedCheck("certificate", pod+" has a certificate that is valid until "+expires)
	}
	if p.topSnapshot == nil {
		return
	}
	if p.topSnapshot.ControlPlane.Connected {
		r.addPassedCheck("istiod", pod+" is connected to istiod")
	} else {
		r.addCheck("istiod", failure,
			strings.TrimSuffix(pod+" is not connected to istiod: "+p.topSnapshot.ControlPlane.Error, ": "),
			"Check that istiod is running and that the pod can reach it on port 15012.")
	}
	r.checkProxyReportedProblems(p)
}

// checkProxyReportedProblems adds a check for each problem that the replica p
// reports about itself.
func (r *StatusReport) checkProxyReportedProblems(p *proxyStatus) {
	if !slices.ContainsFunc(p.topSnapshot.Problems, func(problem problems.Problem) bool {
		return problem.Kind == problems.ConfigFailsClosed || problem.Kind == problems.ConfigStale
	}) {
		r.addPassedCheck("configuration", "pod "+p.pod+" has rejected no configuration")
	}
	for _, problem := range p.topSnapshot.Problems {
		if isMistake(&problem) {
			continue // checkMistakes covers it.
		}
		name := "proxy"
		result := Failed
		switch problem.Kind {
		case problems.IstiodUnreachable:
			continue // The istiod check covers it.
		case problems.CertificateUnavailable:
			name = "certificate"
		case problems.ConfigPartlySupported:
			name = "configuration"
			result = Warning
		case problems.ExtensionSkipped, problems.FailingOpen:
			name = "extension"
		case problems.CertificateRejected:
			// One bad client may be the only one that has reached this replica.
			isOutage := problem.AllClients && (p.topSnapshot.RootReplaced || !p.hasWorkingSibling)
			if !isOutage && !problem.LacksRevocationList {
				result = Warning
			}
		default:
		}
		r.addCheck(name, result, "pod "+p.pod+": "+describeProblem(&problem), cmp.Or(problem.Hint, r.kubectlLogsHint(p)))
	}
}

// isMistake reports whether problem is configuration that was not applied.
func isMistake(problem *problems.Problem) bool {
	return problem.Kind == problems.ConfigFailsClosed || problem.Kind == problems.ConfigStale ||
		len(problem.Mistakes) > 0
}

// checkMistakes adds a check for each mistake that any of the replicas reports.
func (r *StatusReport) checkMistakes(proxies []*proxyStatus) {
	var mistakes mistakeList
	for _, p := range proxies {
		for _, problem := range p.problems() {
			if isMistake(&problem) {
				mistakes.add(p.pod, &problem)
			}
		}
	}
	for _, m := range mistakes {
		name := "configuration"
		if m.problems[0].Kind == problems.ExtensionSkipped {
			name = "extension"
		}
		r.addCheck(name, Failed, m.message(len(proxies)), m.action)
		r.Checks[len(r.Checks)-1].problems = m.problems
	}
}

// describeProblem returns the reason for problem, and what it affects.
func describeProblem(problem *problems.Problem) string {
	if problem.AffectedScope == "" {
		return problem.Reason
	}
	return problem.Reason + " (" + problem.AffectedScope + ")"
}
