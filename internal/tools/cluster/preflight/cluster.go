package preflight

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/gowaypoint/gowaypoint/extend"
	"github.com/gowaypoint/gowaypoint/internal/kube/installation"
	"github.com/gowaypoint/gowaypoint/internal/kube/kubectl"
	"github.com/gowaypoint/gowaypoint/internal/kube/replicas"
	"github.com/gowaypoint/gowaypoint/internal/tools/cluster/envoyfilter"
	"github.com/gowaypoint/gowaypoint/internal/tools/cluster/gatewayroute"
)

// ClusterOptions selects the waypoints that [CheckCluster] checks.
type ClusterOptions struct {
	Kubectl kubectl.Command
	// Namespace is empty for all namespaces, and Gateway is empty for all
	// waypoints.
	Namespace, Gateway string
	// Image is the gowaypoint image for the printed commands.
	Image string
	// Strict makes any difference prevent the switch.
	Strict     bool
	Extensions []extend.Extension
}

// A Verdict indicates whether a waypoint can switch to gowaypoint.
type Verdict string

// These are the verdicts.
const (
	CanSwitch    Verdict = "can-switch"
	CannotSwitch Verdict = "cannot-switch"
	Switched     Verdict = "switched" // it runs gowaypoint, and nothing fails closed
	NotChecked   Verdict = "not-checked"
)

func (v Verdict) text() string {
	if v == Switched {
		return "already runs gowaypoint"
	}
	return strings.ReplaceAll(string(v), "-", " ")
}

// A ClusterReport is the result of [CheckCluster]. Scripts rely on its JSON
// keys.
type ClusterReport struct {
	Waypoints []WaypointReport `json:"waypoints"`
}

// Has reports whether any waypoint has the verdict v.
func (r *ClusterReport) Has(v Verdict) bool {
	return slices.ContainsFunc(r.Waypoints, func(w WaypointReport) bool { return w.Verdict == v })
}

// A WaypointReport is the result for one waypoint.
type WaypointReport struct {
	Namespace string  `json:"namespace"`
	Gateway   string  `json:"gateway"`
	Verdict   Verdict `json:"verdict"`
	Reason    string  `json:"reason,omitempty"`
	// Command switches the waypoint. It is set if the verdict is CanSwitch and
	// istiod manages the Deployment.
	Command string `json:"command,omitempty"`
	// RunsGowaypoint is true if the pod that was read runs gowaypoint.
	RunsGowaypoint bool `json:"-"`
	// ImageOverrides names the ConfigMaps that set the image, whatever the
	// Gateway's annotation says.
	ImageOverrides []string `json:"-"`
	// Result is nil if the waypoint's configuration could not be read.
	*Result
}

const imageAnnotation = "sidecar.istio.io/proxyImage"

// CheckCluster reads the configuration of each selected waypoint from one of
// its pods, and checks it. It changes nothing. It returns an error if there is
// no such waypoint or the Gateways cannot be listed.
func CheckCluster(ctx context.Context, o ClusterOptions) (*ClusterReport, error) {
	gateways, err := listWaypoints(ctx, o)
	if err != nil {
		return nil, err
	}
	r := &ClusterReport{Waypoints: make([]WaypointReport, len(gateways))}
	var checks sync.WaitGroup
	slots := make(chan struct{}, 4) // each check holds a whole dump in memory
	for i := range gateways {
		checks.Go(func() {
			slots <- struct{}{}
			defer func() { <-slots }()
			g, w := &gateways[i], &r.Waypoints[i]
			w.Namespace = g.Metadata.Namespace
			w.Gateway = g.Metadata.Name
			if err := w.check(ctx, o, g); err != nil {
				w.Verdict = NotChecked
				w.Reason = err.Error()
			}
		})
	}
	checks.Wait()
	return r, ctx.Err()
}

// ListWaypoints returns the namespace and name of every waypoint in the cluster,
// without checking them. It returns an error if there is none.
func ListWaypoints(ctx context.Context, k kubectl.Command) (all []WaypointReport, err error) {
	gateways, err := listWaypoints(ctx, ClusterOptions{Kubectl: k})
	for _, g := range gateways {
		all = append(all, WaypointReport{Namespace: g.Metadata.Namespace, Gateway: g.Metadata.Name})
	}
	return all, err
}

func listWaypoints(ctx context.Context, o ClusterOptions) ([]envoyfilter.Gateway, error) {
	scope, where := "--all-namespaces", "the cluster"
	if o.Namespace != "" {
		scope = "--namespace=" + o.Namespace
		where = "namespace " + o.Namespace
	}
	var list struct{ Items []envoyfilter.Gateway }
	if err := o.Kubectl.Get(ctx, &list, "--show-managed-fields", "gateways.gateway.networking.k8s.io", scope); err != nil {
		return nil, err
	}
	var selected []envoyfilter.Gateway
	var names []string
	for _, g := range list.Items {
		// An east-west gateway carries a whole cluster's traffic, so it is
		// checked only by name.
		isNamedGateway := g.Spec.GatewayClassName == "istio-east-west" && g.Metadata.Name == o.Gateway
		if g.Spec.GatewayClassName != "istio-waypoint" && !isNamedGateway {
			continue
		}
		names = append(names, g.Metadata.Name)
		if o.Gateway == "" || o.Gateway == g.Metadata.Name {
			selected = append(selected, g)
		}
	}
	switch {
	case len(names) == 0:
		return nil, fmt.Errorf("%s has no waypoint (a Gateway of class istio-waypoint)", where)
	case len(selected) == 0:
		return nil, fmt.Errorf("%s has no waypoint %s; existing waypoints: %s", where, o.Gateway,
			strings.Join(names, ", "))
	}
	return selected, nil
}

func (w *WaypointReport) check(ctx context.Context, o ClusterOptions, g *envoyfilter.Gateway) error {
	k := o.Kubectl
	pods, err := replicas.ListPods(ctx, k, w.Namespace, w.Gateway)
	if err != nil {
		return err
	}
	dump, pod, err := readDump(ctx, k, w.Namespace, pods)
	if err != nil {
		return err
	}
	for _, v := range pod.Proxy().Env {
		dump.env = append(dump.env, v.Name+"="+v.Value)
	}
	dump.workloads = clusterWorkloads(ctx, k)
	w.RunsGowaypoint = dump.Node.GetUserAgentName() == "gowaypoint"
	version := dump.versionChange()
	version.kubectl = k
	version.gateway = g
	version.unread = ""
	istio := installation.Discover(ctx, k, installation.Options{Namespace: w.Namespace, Gateway: w.Gateway})
	if w.RunsGowaypoint || version.from != version.to {
		if w.RunsGowaypoint { // compare with the Envoy that this istiod would deploy
			version.switched = true
			version.to = version.from
			version.from = istio.Version
		}
		filters, err := envoyfilter.Read(ctx, k, istio, w.Namespace)
		version.conditions = filters.Conditions(envoyfilter.Waypoint{
			Namespace: w.Namespace,
			Gateway:   w.Gateway,
			PodLabels: pod.Metadata.Labels,
		})
		if err != nil {
			version.unread = err.Error()
		}
	}
	if w.Result, err = check(dump, o.Extensions, version); err != nil {
		return err
	}
	w.identifyRoutes(ctx, k)
	w.checkPod(ctx, k, g, pod, istio.Namespace)
	w.decide(o, version)
	return nil
}

// identifyRoutes names the HTTPRoute or GRPCRoute of each mistake.
func (r *Result) identifyRoutes(ctx context.Context, k kubectl.Command) {
	finder := gatewayroute.Finder{Kubectl: k}
	for _, s := range r.Services {
		for i := range s.Findings {
			if f := &s.Findings[i]; f.mistake != nil {
				finder.Identify(ctx, f.mistake, []string{s.Host})
				f.SourceKubeObjects = []string{f.mistake.Source}
			}
		}
	}
}

// dumpTimeout allows for a dump of some hundred megabytes through kubectl.
const dumpTimeout = 2 * time.Minute

// readDump returns the configuration of a ready pod. All replicas of a waypoint
// receive the same configuration.
func readDump(
	ctx context.Context, k kubectl.Command, namespace string, pods []replicas.Pod,
) (dump *ConfigDump, pod *replicas.Pod, err error) {
	i := slices.IndexFunc(pods, func(p replicas.Pod) bool { return p.Ready() })
	if i < 0 {
		return nil, nil, errors.New("the waypoint has no ready pod")
	}
	pod = &pods[i]
	err = replicas.ReadAdmin(ctx, k, namespace, pod.Name(), dumpTimeout, func(get func(string) ([]byte, error)) error {
		body, err := get("config_dump?include_eds")
		if err != nil {
			return err
		}
		if dump, err = ReadConfigDump(bytes.NewReader(body)); err != nil {
			return fmt.Errorf("the configuration of pod %s %w", pod.Name(), err)
		}
		return nil
	})
	return dump, pod, err
}

// decide sets the verdict, its reason and the command from w.Result.
func (w *WaypointReport) decide(o ClusterOptions, version *versionChange) {
	if s := w.Obstacle(o.Strict); s != nil {
		w.Verdict = CannotSwitch
		w.Reason = s.summary()
		if s.isInvalid() { // the findings have the details
			w.Reason = s.mistake.Source + " must be corrected first"
		}
		return
	}
	// One of those filters may be what authenticates the requests.
	if version.isUncertain() {
		w.Verdict = NotChecked
		w.Reason = "some EnvoyFilters could not be read; get read access to them and to Istio's ConfigMaps, " +
			"or pin the version, also in any manifest of the Gateway, to keep them all in force: " +
			version.pinCommand()
		return
	}
	if version.switched {
		w.Verdict = Switched
		return
	}
	w.Verdict = CanSwitch
	var reasons []string
	if w.Obstacle(true) != nil || w.Counts().NotChecked > 0 {
		reasons = append(reasons, "review its findings first")
	}
	if g := version.gateway; g.Managed() {
		w.Command = g.AnnotateCommand(o.Kubectl, imageAnnotation, o.Image)
	} else {
		reasons = append(reasons, "istiod does not manage its Deployment, so set the image there")
	}
	w.Reason = strings.Join(reasons, "; ")
}
