package rollout

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/kube/kubectl"
	"github.com/gowaypoint/gowaypoint/internal/tools/cluster/envoyfilter"
	"github.com/gowaypoint/gowaypoint/waypoint/bootstrap"
)

// firstCanaryRelease is the minor version of the first Istio release that
// splits a Service's traffic between two waypoints. Earlier releases ignore the
// labels without reporting it.
const firstCanaryRelease = 31

// checkCanarySupport returns an error if istiod would ignore the percentage,
// and adds a note if that is unknown.
func (p *planner) checkCanarySupport() error {
	istiod, percent := &p.cluster.istio, p.options.TrafficPercent
	switch {
	case percent%100 == 0:
		return nil
	case istiod.OlderThan(firstCanaryRelease):
		return fmt.Errorf("a canary of %d%% requires Istio 1.%d or later, but istiod is %s: use 0%% or 100%%",
			percent, firstCanaryRelease, istiod.Version)
	case istiod.VersionErr != nil:
		addOnce(&p.notes, "not checked: a canary gets no traffic before Istio 1.%d (%s)",
			firstCanaryRelease, oneLine(istiod.VersionErr))
	}
	return nil
}

// pinVersion adds the [envoyfilter.PinAnnotation] to annotations if gowaypoint needs
// it to get the same EnvoyFilter patches as Envoy.
func (p *planner) pinVersion(annotations jsonObject) error {
	sn, gateways := p.cluster, []string{p.waypoint.name}
	for _, o := range slices.Concat(p.services, p.pods) {
		gateways = append(gateways, sn.effectiveWaypoint(o).name)
	}
	filters, err := sn.readEnvoyFilters()
	if err != nil {
		p.notes = append(p.notes, "not checked: EnvoyFilters that are limited to a proxyVersion ("+oneLine(err)+")")
	}
	var conditions []envoyfilter.Condition
	for _, name := range gateways {
		conditions = append(conditions, filters.Conditions(envoyfilter.Waypoint{
			Namespace: sn.namespaceName(),
			Gateway:   name,
			PodLabels: map[string]string{gatewayNameLabel: name},
		})...)
	}
	i := slices.IndexFunc(conditions, func(c envoyfilter.Condition) bool {
		return c.Differs(sn.istio.Version, bootstrap.IstioVersion)
	})
	if i < 0 {
		return nil
	}
	g := sn.findGateway(p.waypoint.name)
	isPinned := g != nil && strings.Contains(g.Metadata.Annotations[envoyfilter.PinAnnotation], envoyfilter.PinVariable)
	if !isPinned && sn.istio.Version == "" {
		return fmt.Errorf("EnvoyFilter %s has the proxyVersion %s, "+
			"so gowaypoint would not get the same patches as Envoy: change the expression to match %s too",
			conditions[i].Filter, conditions[i].Expression, bootstrap.IstioVersion)
	}
	if !isPinned {
		addOnce(&p.notes, "the waypoint will report Istio version %s, because EnvoyFilter %s has a proxyVersion",
			sn.istio.Version, conditions[i].Filter)
	}
	if config := stringAt(annotations, envoyfilter.PinAnnotation); !strings.Contains(config, envoyfilter.PinVariable) {
		annotations[envoyfilter.PinAnnotation] = envoyfilter.Pin(config, sn.istio.Version)
	}
	return nil
}

// checkEnvoyFilterVersions checks that the replicas get the same EnvoyFilter
// patches as the Envoy that istiod would deploy.
func (r *StatusReport) checkEnvoyFilterVersions(sn *Snapshot, proxies []*proxyStatus, pin func(string) string) {
	proxies = slices.DeleteFunc(slices.Clone(proxies), func(p *proxyStatus) bool {
		return p.topSnapshot == nil || p.istioVersion == "" || p.istioVersion == sn.istio.Version
	})
	if len(proxies) == 0 {
		return
	}
	filters, err := sn.readEnvoyFilters()
	if err != nil {
		r.addNotChecked("policy", "EnvoyFilters that are limited to a proxyVersion", err)
	}
	envoy := cmp.Or(sn.istio.Version, "VERSION")
	var reported []string
	for _, p := range proxies {
		for _, c := range filters.Conditions(envoyfilter.Waypoint{
			Namespace: r.Namespace,
			Gateway:   r.Gateway,
			PodLabels: p.labels,
		}) {
			result, state := Failed, "is not applied"
			if c.Matches(p.istioVersion) {
				// This is also the state after an upgrade of Istio under a
				// pinned version, which keeps the filter in force.
				result = Warning
				state = "is applied, but would not be applied to Envoy " + envoy
			}
			message := fmt.Sprintf("a patch of EnvoyFilter %s %s: its proxyVersion is %s, and the waypoint reports version %s",
				c.Filter, state, c.Expression, p.istioVersion)
			if c.Differs(sn.istio.Version, p.istioVersion) && !slices.Contains(reported, message) {
				reported = append(reported, message)
				r.addCheck("policy", result, message, "Change the expression, or report istiod's version, which restarts the waypoint: "+pin(envoy))
			}
		}
	}
}

// adviseVersion says how to make the pods of the Gateway o report the given version.
func (o *kubeObject) adviseVersion(k kubectl.Command, version string) string {
	g := o.podSettings()
	if o.knownManager() == "" || o.isManualGateway() {
		return g.PinCommand(k, version)
	}
	path := []string{"metadata", "annotations"}
	if g.Spec.Infrastructure.Annotations != nil {
		path = []string{"spec", "infrastructure", "annotations"}
	}
	value := envoyfilter.Pin(g.PodAnnotations()[envoyfilter.PinAnnotation], version)
	edit := patchStep(o, nestJSONUnderPath(path, jsonObject{envoyfilter.PinAnnotation: value}))
	return edit.adviseEdit(k)
}

// checkGracePeriod warns if Kubernetes kills a stopping replica before it has
// drained. The waypoint template of Istio 1.27 and earlier allows 2 seconds.
func (r *StatusReport) checkGracePeriod(proxies []*proxyStatus) {
	for _, p := range proxies {
		if p.topSnapshot != nil && p.gracePeriod != nil && time.Duration(*p.gracePeriod)*time.Second < p.drain {
			r.addCheck("pod", Warning,
				fmt.Sprintf("a stopping pod is killed after %ds, before its drain time of %v ends, so slower requests fail", *p.gracePeriod, p.drain),
				"Raise terminationGracePeriodSeconds with a ConfigMap in the Gateway's infrastructure.parametersRef (Istio 1.26 or later), "+
					"or use the Helm chart.")
			return
		}
	}
}
