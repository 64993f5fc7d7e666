package manifest

import (
	"cmp"
	"path"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
)

// This file finds out whether a waypoint runs Envoy or gowaypoint, and with which settings.

const (
	annotationProxyImage  = "sidecar.istio.io/proxyImage"
	annotationProxyConfig = "proxy.istio.io/config"
	labelDefaultsForClass = "gateway.istio.io/defaults-for-class"
	envTrustedGateways    = "GOWAYPOINT_TRUSTED_GATEWAYS"
)

// proxySettings holds what one object sets for a waypoint's container. A field is empty if
// the object leaves it alone.
type proxySettings struct {
	image           string
	trustedGateways string
}

// waypointSources holds the objects that configure the containers of waypoints. Its keys
// have only a namespace and a name.
type waypointSources struct {
	gateways      map[istio.Object]gatewaySettings
	pods          map[istio.Object][]podSettings // by Gateway
	patches       map[istio.Object]proxySettings // by ConfigMap
	classDefaults proxySettings
}

type gatewaySettings struct {
	proxySettings
	parameters string // the name of the ConfigMap in parametersRef
}

type podSettings struct {
	proxySettings
	annotatedImage string // istiod copies it from the Gateway
}

func newWaypointSources() waypointSources {
	return waypointSources{
		gateways: map[istio.Object]gatewaySettings{},
		pods:     map[istio.Object][]podSettings{},
		patches:  map[istio.Object]proxySettings{},
	}
}

// recordWaypointSource records the object n, if it configures a waypoint's container.
func (r *manifestReader) recordWaypointSource(n *documentNode, kind string) {
	sources := &r.set.resources.waypointSources
	metadata := n.memberValue("metadata")
	key := istio.Object{Namespace: r.namespaceOf(n), Name: metadata.stringField("name")}
	switch {
	case kind == "Gateway" && groupOf(n.stringField("apiVersion")) != classicGatewayGroup:
		infrastructure := n.memberValue("spec").memberValue("infrastructure")
		g := gatewaySettings{parameters: infrastructure.memberValue("parametersRef").stringField("name")}
		g.image = metadata.memberValue("annotations").stringField(annotationProxyImage)
		g.trustedGateways = cmp.Or(annotatedGateways(infrastructure), annotatedGateways(metadata))
		sources.gateways[key] = g
	case kind == "ConfigMap" && n.memberValue("data").memberValue("deployment") != nil:
		patch := parseEmbedded(n.memberValue("data").memberValue("deployment"))
		sources.patches[key] = settingsOfPod(patch.memberValue("spec").memberValue("template"))
		if metadata.memberValue("labels").stringField(labelDefaultsForClass) == istio.WaypointClass {
			sources.classDefaults = sources.patches[key]
		}
	case kind == "Pod" || isController(kind):
		pod := cmp.Or(n.memberValue("spec").memberValue("template"), n)
		podMetadata := pod.memberValue("metadata")
		key.Name = podMetadata.memberValue("labels").stringField(GatewayNameLabel)
		if key.Name == "" {
			return
		}
		p := podSettings{settingsOfPod(pod), podMetadata.memberValue("annotations").stringField(annotationProxyImage)}
		// The injector replaces the image "auto".
		if p.image != "" && p.image != "auto" && !slices.Contains(sources.pods[key], p) {
			sources.pods[key] = append(sources.pods[key], p)
		}
	}
}

// settingsOfPod returns the settings in a Pod or in a pod template.
func settingsOfPod(pod *documentNode) (s proxySettings) {
	s.trustedGateways = annotatedGateways(pod.memberValue("metadata"))
	for _, c := range pod.memberValue("spec").memberValue("containers").elements() {
		if c.stringField("name") != "istio-proxy" {
			continue
		}
		s.image = c.stringField("image")
		env := map[string]*documentNode{}
		for _, variable := range c.memberValue("env").elements() {
			env[variable.stringField("name")] = variable
		}
		inProxyConfig := gatewaysInProxyConfig(env["PROXY_CONFIG"].memberValue("value"))
		s.trustedGateways = cmp.Or(env[envTrustedGateways].stringField("value"), s.trustedGateways, inProxyConfig)
	}
	return s
}

// annotatedGateways returns the trusted gateways in the annotations of metadata.
func annotatedGateways(metadata *documentNode) string {
	return gatewaysInProxyConfig(metadata.memberValue("annotations").memberValue(annotationProxyConfig))
}

func gatewaysInProxyConfig(text *documentNode) string {
	return parseEmbedded(text).memberValue("proxyMetadata").stringField(envTrustedGateways)
}

// WaypointRuntime returns what the input shows about the proxy of a waypoint. Its pods know
// best, unless its Gateway has been given another image since they were created.
func (s *Set) WaypointRuntime(waypoint istio.Object) query.Waypoint {
	sources := &s.resources.waypointSources
	key := istio.Object{Namespace: waypoint.Namespace, Name: waypoint.Name}
	g, hasGateway := sources.gateways[key]
	patch, hasPatch := sources.patches[istio.Object{Namespace: key.Namespace, Name: g.parameters}]
	annotated := g.image
	if !strings.Contains(annotated, "/") {
		annotated = "" // istiod ignores it
	}
	image := cmp.Or(patch.image, sources.classDefaults.image, annotated)
	trusted := cmp.Or(patch.trustedGateways, sources.classDefaults.trustedGateways, g.trustedGateways)

	var w query.Waypoint
	pods := slices.DeleteFunc(slices.Clone(sources.pods[key]), func(p podSettings) bool {
		return hasGateway && p.annotatedImage != g.image
	})
	isFromIstio := hasGateway && !slices.ContainsFunc(s.Gateways(key.Namespace), func(other *istio.Gateway) bool {
		return other.Name == key.Name && !other.IsWaypoint()
	})
	switch {
	case len(pods) > 0:
		w.Implementation = implementationOf(pods[0].image)
		runsOther := func(p podSettings) bool { return implementationOf(p.image) != w.Implementation }
		if slices.ContainsFunc(pods, runsOther) {
			w.Implementation = ""
		}
		trusted = cmp.Or(trusted, pods[0].trustedGateways)
	case image != "":
		w.Implementation = implementationOf(image)
	case isFromIstio && (g.parameters == "" || hasPatch):
		w.Implementation = query.Envoy
	}
	trusted = cmp.Or(trusted, s.MeshConfig.GetDefaultConfig().GetProxyMetadata()[envTrustedGateways])
	if trusted != "" { // The value none matches no identity.
		for pattern := range strings.SplitSeq(trusted, ",") {
			w.TrustedGateways = append(w.TrustedGateways, strings.TrimSpace(pattern))
		}
	}
	return w
}

// implementationOf returns the proxy that the name of image reveals, if any.
func implementationOf(image string) query.Implementation {
	name := path.Base(image)
	switch {
	case strings.HasPrefix(name, "proxyv2"), strings.HasPrefix(name, "envoy"):
		return query.Envoy
	case strings.Contains(image, "gowaypoint"):
		return query.Gowaypoint
	}
	return ""
}
