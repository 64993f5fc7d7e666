package waypointpod

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/gowaypoint/gowaypoint/authz/istio"
)

// This file follows istiod's deployment controller, with which
// TestWaypointPodMatchesIstiod in e2e/policy/istiod compares it.

// ClassLabel marks the ConfigMap with the defaults for the GatewayClass that it names.
const ClassLabel = "gateway.istio.io/defaults-for-class"

// gatewayLabel is the only label against which istiod matches the selector of a
// ProxyConfig for a Gateway.
const gatewayLabel = "gateway.networking.k8s.io/gateway-name"

// Metadata is the metadata of a Kubernetes object.
type Metadata struct {
	Name, Namespace string
	// CreationTimestamp is in RFC 3339 and UTC. It is "" until the object is applied.
	CreationTimestamp   string
	Labels, Annotations map[string]string
}

func (m *Metadata) String() string { return m.Namespace + "/" + m.Name }

// A Gateway is a Gateway of the Kubernetes Gateway API.
type Gateway struct {
	Metadata Metadata
	Spec     GatewaySpec
}

// A GatewaySpec is the spec of a [Gateway].
type GatewaySpec struct {
	GatewayClassName string
	Addresses        []struct{ Type string }
	Infrastructure   struct {
		Annotations   map[string]string
		ParametersRef struct{ Name string }
	}
}

// IsManaged reports whether istiod creates the Deployment of g. It does not if g
// has several addresses, or one that is not an IP address. The Helm chart's
// Gateways have a Hostname address.
func (g *Gateway) IsManaged() bool {
	all := g.Spec.Addresses
	return len(all) == 0 || (len(all) == 1 && cmp.Or(all[0].Type, "IPAddress") == "IPAddress")
}

// PodAnnotations returns the annotations that istiod copies to the pods. If g has
// infrastructure annotations, it copies no others.
func (g *Gateway) PodAnnotations() map[string]string {
	if annotations := g.Spec.Infrastructure.Annotations; annotations != nil {
		return annotations
	}
	return g.Metadata.Annotations
}

// A ConfigMap can have a patch for the Deployment that istiod generates.
type ConfigMap struct {
	Metadata Metadata
	Data     struct{ Deployment string }
}

// patch returns the patch for the pod template.
func (c *ConfigMap) patch() (*Template, error) {
	var deployment struct{ Spec struct{ Template Template } }
	if yaml.Unmarshal([]byte(c.Data.Deployment), &deployment) != nil {
		return nil, fmt.Errorf("correct data.deployment in ConfigMap %s, which is not a valid patch or repeats a key", &c.Metadata)
	}
	return &deployment.Spec.Template, nil
}

// pod returns what c sets by itself, which is nothing if its patch is invalid.
func (c *ConfigMap) pod() Pod {
	patch, err := c.patch()
	if err != nil {
		return Pod{}
	}
	return patch.Pod()
}

// Image returns the image that c sets for the proxy, or "".
func (c *ConfigMap) Image() string { return c.pod().Image }

// A ProxyConfig is Istio's resource of that name.
type ProxyConfig struct {
	Metadata Metadata
	Spec     struct {
		Selector             *struct{ MatchLabels map[string]string }
		EnvironmentVariables map[string]string
	}
}

// Sources holds the objects, other than a Gateway, from which istiod generates
// the Gateway's pods.
type Sources struct {
	// Version is the release of istiod. The default is the newest.
	Version istio.Version
	// MeshVariables is defaultConfig.proxyMetadata of the MeshConfig.
	MeshVariables map[string]string
	RootNamespace string
	ProxyConfigs  []*ProxyConfig
	// ClassDefaults lists the ConfigMaps with [ClassLabel] in istiod's namespace.
	ClassDefaults []*ConfigMap
	// Parameters is the ConfigMap that the Gateway's parametersRef names, if known.
	Parameters *ConfigMap
}

// Render returns the pod that istiod deploys for g. It returns an error for an
// invalid patch, and if istiod would take the oldest of several ConfigMaps, and the
// choice is open and matters.
//
// The image and each setting come from the first of these sources that has them:
//
//  1. The ConfigMap in the parametersRef of g.
//  2. The oldest ConfigMap with defaults for the GatewayClass.
//  3. For the image, the annotation sidecar.istio.io/proxyImage.
//  4. For a setting, ProxyConfig resources from the most specific to the mesh-wide
//     one, then MeshConfig, and then the annotation proxy.istio.io/config.
func (s *Sources) Render(g *Gateway) (Pod, error) {
	variables := s.variablesFor(g)
	pod := Pod{
		AnnotatedImage: g.Metadata.Annotations[ImageAnnotation],
		env:            variables,
		inConfig:       variables,
	}
	pod.annotated, pod.annotationErr = settingsInConfig(g.PodAnnotations()[configAnnotation])
	// istiod ignores an image without a slash.
	if strings.Contains(pod.AnnotatedImage, "/") {
		pod.Image = pod.AnnotatedImage
	}

	if s.predates(patchesSince) {
		return pod, nil
	}
	isForOtherClass := func(c *ConfigMap) bool { return c.Metadata.Labels[ClassLabel] != g.Spec.GatewayClassName }
	defaults, err := ChooseDefaults(slices.DeleteFunc(slices.Clone(s.ClassDefaults), isForOtherClass))
	for _, c := range []*ConfigMap{defaults, s.Parameters} {
		if c == nil {
			continue
		}
		patch, err := c.patch()
		if err != nil {
			return Pod{}, err
		}
		pod = pod.patched(patch)
	}
	return pod, err
}

// ChooseDefaults returns the ConfigMap that istiod uses among all of those with
// defaults for one GatewayClass, or nil. Its errors are like those of [Sources.Render].
func ChooseDefaults(all []*ConfigMap) (*ConfigMap, error) {
	return oldest(all, func(a, b *ConfigMap) bool {
		x, y := a.pod(), b.pod()
		return x.Image == y.Image && maps.Equal(x.Settings(), y.Settings())
	})
}

// variablesFor returns the settings in the effective ProxyConfig of g.
func (s *Sources) variablesFor(g *Gateway) map[string]string {
	hasNoSelector := func(c *ProxyConfig) bool { return c.Spec.Selector == nil }
	selectsGateway := func(c *ProxyConfig) bool {
		labels := map[string]string{gatewayLabel: g.Metadata.Name}
		return c.Spec.Selector != nil && maps.Equal(c.Spec.Selector.MatchLabels, labels)
	}
	haveSameSettings := func(a, b *ProxyConfig) bool {
		return maps.Equal(settingsIn(a.Spec.EnvironmentVariables), settingsIn(b.Spec.EnvironmentVariables))
	}
	selectsFromRoot := func(c *ProxyConfig) bool { return selectsGateway(c) && !s.predates(istio.V132) }

	// Each level overrides the previous one.
	variables := settingsIn(s.MeshVariables)
	for _, level := range []struct {
		namespace string
		applies   func(*ProxyConfig) bool
	}{
		{s.RootNamespace, hasNoSelector},
		{g.Metadata.Namespace, hasNoSelector},
		{s.RootNamespace, selectsFromRoot},
		{g.Metadata.Namespace, selectsGateway},
	} {
		all := slices.DeleteFunc(slices.Clone(s.ProxyConfigs), func(c *ProxyConfig) bool {
			return c.Metadata.Namespace != level.namespace || !level.applies(c)
		})
		c, err := oldest(all, haveSameSettings)
		if c != nil {
			variables = settingsIn(variables, c.Spec.EnvironmentVariables)
		}
		if err != nil { // The choice matters only for what no later level overrides.
			for _, candidate := range all {
				for name := range settingsIn(candidate.Spec.EnvironmentVariables) {
					variables[name] = openPrefix + err.Error()
				}
			}
		}
	}
	return variables
}

// patchesSince is the first release that reads patches from ConfigMaps, 1.26.0.
const patchesSince istio.Version = 26 << 8

func (s *Sources) predates(v istio.Version) bool { return s.Version != istio.Newest && s.Version < v }

// An object is one of which istiod uses only the oldest.
type object interface {
	meta() *Metadata
	kind() string
}

func (c *ConfigMap) meta() *Metadata   { return &c.Metadata }
func (c *ConfigMap) kind() string      { return "ConfigMap" }
func (c *ProxyConfig) meta() *Metadata { return &c.Metadata }
func (c *ProxyConfig) kind() string    { return "ProxyConfig" }

// oldest returns the object that istiod chooses from all, or nil if all is empty.
// It returns an error if none has been applied yet, unless they are equivalent.
func oldest[T object](all []T, areEquivalent func(a, b T) bool) (chosen T, _ error) {
	applied := slices.DeleteFunc(slices.Clone(all), func(o T) bool { return o.meta().CreationTimestamp == "" })
	if len(applied) > 0 {
		return slices.MinFunc(applied, func(a, b T) int {
			x, y := a.meta(), b.meta()
			return cmp.Or(cmp.Compare(x.CreationTimestamp, y.CreationTimestamp), cmp.Compare(x.Name, y.Name))
		}), nil
	}
	if len(all) == 0 {
		return chosen, nil
	}
	for _, other := range all[1:] {
		if !areEquivalent(all[0], other) {
			return chosen, fmt.Errorf("merge %s %s and %s, because istiod uses only the older one", other.kind(), all[0].meta(), other.meta())
		}
	}
	return all[0], nil
}
