package manifest

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/waypointpod"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
	"github.com/gowaypoint/gowaypoint/internal/shared/proxysetting"
)

// This file finds out whether a waypoint runs Envoy or gowaypoint, and with which settings.
// Package waypointpod has the rules. The code here gives it the objects of the input.

// decisionSettings lists the settings that affect decisions.
var decisionSettings = []string{proxysetting.TrustedGateways, proxysetting.KeepEscapedSlashes}

// waypointSources holds the objects that configure the containers of waypoints. Its keys
// have only a namespace and a name.
type waypointSources struct {
	gateways     map[istio.Object]*waypointpod.Gateway
	pods         map[istio.Object][]waypointpod.Pod // by Gateway
	configMaps   map[istio.Object]*waypointpod.ConfigMap
	proxyConfigs map[string]map[string]*waypointpod.ProxyConfig // by namespace and name
	// classDefaults lists the keys of the ConfigMaps for a GatewayClass. The value is false
	// if the namespace is only a default.
	classDefaults map[istio.Object]bool
	// istiodNamespace is the namespace of istiod's ConfigMap, or "" if it is not known.
	istiodNamespace string
	meshVariables   map[string]string

	// live holds the objects of a cluster before any file is applied. It is nil without one.
	live     *waypointSources
	runtimes sync.Map // the results of [Set.WaypointRuntime]
}

func newWaypointSources() *waypointSources {
	return &waypointSources{
		gateways:      map[istio.Object]*waypointpod.Gateway{},
		pods:          map[istio.Object][]waypointpod.Pod{},
		configMaps:    map[istio.Object]*waypointpod.ConfigMap{},
		proxyConfigs:  map[string]map[string]*waypointpod.ProxyConfig{},
		classDefaults: map[istio.Object]bool{},
	}
}

// decodeLeniently returns the fields of n that T has. The strict readers report mistakes.
func decodeLeniently[T any](n *documentNode) *T {
	v := new(T)
	_ = json.Unmarshal(n.toJSON(), v)
	return v
}

// recordWaypointSource adds the object n to sources, if it configures a waypoint's container.
func (r *manifestReader) recordWaypointSource(sources *waypointSources, n *documentNode, kind string) {
	metadata := n.memberValue("metadata")
	key := istio.Object{Namespace: r.namespaceOf(n), Name: metadata.stringField("name")}
	isFromIstioAPI := groupOf(n.stringField("apiVersion")) == classicGatewayGroup
	switch {
	case kind == "Gateway" && !isFromIstioAPI:
		g := decodeLeniently[waypointpod.Gateway](pickMembers(n, "metadata", "spec"))
		g.Metadata.Namespace = key.Namespace
		sources.gateways[key] = g
	case kind == "ProxyConfig" && isFromIstioAPI:
		c := decodeLeniently[waypointpod.ProxyConfig](n)
		c.Metadata.Namespace = key.Namespace
		if sources.proxyConfigs[key.Namespace] == nil {
			sources.proxyConfigs[key.Namespace] = map[string]*waypointpod.ProxyConfig{}
		}
		sources.proxyConfigs[key.Namespace][key.Name] = c
	case kind == "ConfigMap":
		r.recordWaypointConfigMap(sources, n, key)
	case kind == "Pod" || isController(kind):
		template := cmp.Or(n.memberValue("spec").memberValue("template"), n)
		key.Name = template.memberValue("metadata").memberValue("labels").stringField(GatewayNameLabel)
		// An evicted pod stays in the cluster, but it gets no requests.
		phase := n.memberValue("status").stringField("phase")
		if key.Name == "" || phase == "Failed" || phase == "Succeeded" {
			return
		}
		pod := decodeLeniently[waypointpod.Template](pickMembers(template, "metadata", "spec")).Pod()
		// The injector replaces the image "auto".
		if pod.Image != "" && pod.Image != "auto" {
			sources.pods[key] = append(sources.pods[key], pod)
		}
	}
}

func (r *manifestReader) recordWaypointConfigMap(sources *waypointSources, n *documentNode, key istio.Object) {
	metadata, data := n.memberValue("metadata"), n.memberValue("data")
	c := &waypointpod.ConfigMap{Metadata: waypointpod.Metadata{
		Name:              key.Name,
		Namespace:         key.Namespace,
		CreationTimestamp: metadata.stringField("creationTimestamp"),
	}}
	c.Data.Deployment = data.stringField("deployment")
	sources.configMaps[key] = c

	hasNamespace := metadata.stringField("namespace") != "" || r.options.Namespace != defaultNamespace
	if class := metadata.memberValue("labels").stringField(waypointpod.ClassLabel); class != "" {
		c.Metadata.Labels = map[string]string{waypointpod.ClassLabel: class}
		sources.classDefaults[key] = hasNamespace
	}
	if hasNamespace && holdsMeshConfig(n) {
		sources.istiodNamespace = key.Namespace
	}
}

// recordLiveWaypointSource records the object n as the cluster has it, before any file applies.
func (r *manifestReader) recordLiveWaypointSource(n *documentNode) {
	live := r.set.resources.waypointSources.live
	if kind := n.stringField("kind"); kind != "Pod" && !isController(kind) {
		r.recordWaypointSource(live, n, kind)
	}
	if holdsMeshConfig(n) {
		mesh := parseEmbedded(n.valueAtPath("data.mesh"))
		live.meshVariables = stringMap(mesh.valueAtPath("defaultConfig.proxyMetadata"))
	}
}

// render returns the pod that the istiod of s deploys for g.
func (w *waypointSources) render(s *Set, g *waypointpod.Gateway) (waypointpod.Pod, error) {
	rootNamespace := s.RootNamespace()
	parameters := istio.Object{Namespace: g.Metadata.Namespace, Name: g.Spec.Infrastructure.ParametersRef.Name}
	sources := waypointpod.Sources{
		Version:       s.Mesh.Version,
		MeshVariables: w.meshVariables,
		RootNamespace: rootNamespace,
		Parameters:    w.configMaps[parameters],
	}
	for _, namespace := range slices.Compact([]string{rootNamespace, g.Metadata.Namespace}) {
		byName := w.proxyConfigs[namespace]
		for _, name := range slices.Sorted(maps.Keys(byName)) {
			sources.ProxyConfigs = append(sources.ProxyConfigs, byName[name])
		}
	}

	// Istio's charts use istiod's namespace as the root namespace.
	istiodNamespaces := []string{rootNamespace, "istio-system"}
	if w.istiodNamespace != "" {
		istiodNamespaces = []string{w.istiodNamespace}
	}
	for _, key := range slices.SortedFunc(maps.Keys(w.classDefaults), compareNames) {
		if hasNamespace := w.classDefaults[key]; !hasNamespace || slices.Contains(istiodNamespaces, key.Namespace) {
			sources.ClassDefaults = append(sources.ClassDefaults, w.configMaps[key])
		}
	}
	return sources.Render(g)
}

func compareNames(a, b istio.Object) int {
	return cmp.Or(cmp.Compare(a.Namespace, b.Namespace), cmp.Compare(a.Name, b.Name))
}

// waypointPods returns the kinds of pods that a waypoint may have, or nil if the input shows
// nothing about them. Its own pods know best, except about what the files will change.
func (s *Set) waypointPods(key istio.Object) ([]waypointpod.Pod, error) {
	sources := s.resources.waypointSources
	g, running := sources.gateways[key], sources.pods[key]
	isOfOtherClass := func(other *istio.Gateway) bool { return other.Name == key.Name && !other.IsWaypoint() }
	isFromIstio := g != nil && g.IsManaged() && !slices.ContainsFunc(s.Gateways(key.Namespace), isOfOtherClass)
	if !isFromIstio {
		return running, nil
	}

	rendered, err := sources.render(s, g)
	if err != nil {
		return nil, err
	}
	if len(running) == 0 {
		parameters := istio.Object{Namespace: key.Namespace, Name: g.Spec.Infrastructure.ParametersRef.Name}
		if rendered.Image == "" && parameters.Name != "" && sources.configMaps[parameters] == nil {
			return nil, fmt.Errorf("add ConfigMap %s/%s, which the waypoint's parametersRef names", key.Namespace, parameters.Name)
		}
		return []waypointpod.Pod{rendered}, nil
	}

	var before *waypointpod.Pod
	if live := sources.live; live != nil && live.gateways[key] != nil {
		pod, _ := live.render(s, live.gateways[key]) // Live objects have an age.
		before = &pod
	}
	var pods []waypointpod.Pod
	for _, pod := range running {
		pod = pod.Reannotated(rendered)
		if before != nil {
			pod = pod.Updated(*before, rendered)
		} else {
			pod = pod.Completed(rendered)
		}
		pods = append(pods, pod)
	}
	return pods, nil
}

// WaypointRuntime returns what the input shows about the proxy of a waypoint. The caller must
// not modify the slices of the result.
func (s *Set) WaypointRuntime(waypoint istio.Object) query.Waypoint {
	if s.resources.waypointSources == nil { // s was not read from files
		return query.Waypoint{}
	}
	runtimes := &s.resources.waypointSources.runtimes
	key := istio.Object{Namespace: waypoint.Namespace, Name: waypoint.Name}
	if known, ok := runtimes.Load(key); ok {
		return known.(query.Waypoint)
	}

	implementation, settings, err := s.readWaypointPods(key)
	w := query.Waypoint{Implementation: implementation}
	applySettings(&w, settings, s.acceptedTrustDomains())
	if err != nil {
		w.StepToShow = err.Error()
	}
	runtimes.Store(key, w)
	return w
}

// readWaypointPods returns the proxy of a waypoint, and its [decisionSettings].
//
// If a setting is not known, it reports the proxy as unknown, with the strictest value. Any
// other value lies between that and Envoy, so no decision that depends on it seems definite.
func (s *Set) readWaypointPods(key istio.Object) (query.Implementation, map[string]string, error) {
	pods, err := s.waypointPods(key)
	if err != nil {
		return "", strictestSettings(), err
	}
	if len(pods) == 0 {
		// Only the settings of the mesh and the namespace are known.
		g := &waypointpod.Gateway{Metadata: waypointpod.Metadata{Namespace: key.Namespace, Name: key.Name}}
		pod, err := s.resources.waypointSources.render(s, g)
		if err != nil {
			return "", strictestSettings(), err
		}
		settings, err := commonSettings([]waypointpod.Pod{pod})
		return "", settings, err
	}

	implementation, imageErr := implementationOf(pods)
	settings, err := commonSettings(pods)
	if err != nil && implementation != query.Envoy {
		return "", settings, cmp.Or(imageErr, err)
	}
	return implementation, settings, imageErr
}

// strictestSettings returns the values of the [decisionSettings] that allow the least.
func strictestSettings() map[string]string {
	return map[string]string{proxysetting.TrustedGateways: proxysetting.NoGateway}
}

// implementationOf returns the proxy that all pods run.
func implementationOf(pods []waypointpod.Pod) (query.Implementation, error) {
	var all []query.Implementation
	for _, pod := range pods {
		switch {
		case waypointpod.RunsEnvoy(pod.Image):
			all = append(all, query.Envoy)
		case waypointpod.RunsGowaypoint(pod.Image):
			all = append(all, query.Gowaypoint)
		default:
			return "", fmt.Errorf("rename the waypoint's image %q: its name must contain gowaypoint if it is gowaypoint, or proxyv2 if it is Envoy", pod.Image)
		}
	}
	if len(slices.Compact(all)) > 1 {
		return "", errors.New("wait until the waypoint's pods all run the same proxy")
	}
	return all[0], nil
}

// commonSettings returns the [decisionSettings] that all pods have. If some are not known, it
// returns the strictest values for those, and the error for the first.
func commonSettings(pods []waypointpod.Pod) (settings map[string]string, firstErr error) {
	settings = strictestSettings()
	for _, name := range decisionSettings {
		if value, err := commonSetting(pods, name); err == nil {
			settings[name] = value
		} else if firstErr == nil {
			firstErr = err
		}
	}
	return settings, firstErr
}

func commonSetting(pods []waypointpod.Pod, name string) (common string, _ error) {
	for i, pod := range pods {
		value, err := pod.Setting(name)
		if err != nil {
			return "", err
		}
		if i > 0 && value != common {
			return "", fmt.Errorf("wait until the waypoint's pods all have the same %s", name)
		}
		common = value
	}
	return common, nil
}
