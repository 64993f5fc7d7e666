package envoyfilter

import (
	"encoding/json"
	"fmt"
	"slices"

	"sigs.k8s.io/yaml"

	"github.com/gowaypoint/gowaypoint/authz/x/model/waypointpod"
	"github.com/gowaypoint/gowaypoint/internal/kube/kubectl"
)

// PinAnnotation is the Gateway annotation that holds a [Pin].
const PinAnnotation = "proxy.istio.io/config"

// PinVariable is the proxyMetadata key that sets the version to report.
const PinVariable = "ISTIO_META_ISTIO_VERSION"

type object = map[string]any

// Pin returns the ProxyConfig config, which may be empty, with the setting that
// makes a waypoint report the given version.
func Pin(config, version string) string {
	var fields object
	if yaml.Unmarshal([]byte(config), &fields) != nil || fields == nil {
		fields = object{} // no proxy starts with an invalid value, so nothing is lost
	}
	metadata, _ := fields["proxyMetadata"].(object)
	if metadata == nil {
		metadata = object{}
	}
	metadata[PinVariable] = version
	fields["proxyMetadata"] = metadata
	return encode(fields)
}

func encode(o object) string {
	text, _ := json.Marshal(o) // it holds only strings and decoded JSON
	return string(text)
}

// A Gateway holds the fields of a Gateway that determine how its pods are
// configured.
type Gateway struct {
	Metadata struct {
		waypointpod.Metadata
		ManagedFields kubectl.ManagedFields
	}
	Spec waypointpod.GatewaySpec
}

// ForPods returns g as the package waypointpod takes it.
func (g *Gateway) ForPods() *waypointpod.Gateway {
	return &waypointpod.Gateway{Metadata: g.Metadata.Metadata, Spec: g.Spec}
}

// Managed reports whether istiod creates the Deployment of g.
func (g *Gateway) Managed() bool { return g.ForPods().IsManaged() }

// PinCommand returns the command that makes the pods of g report the given
// version and keeps their other settings. If istiod does not manage the pods,
// it returns an instruction instead.
func (g *Gateway) PinCommand(k kubectl.Command, version string) string {
	if !g.Managed() {
		return fmt.Sprintf("set proxyMetadata.%s to %s in the Helm values", PinVariable, version)
	}
	return g.AnnotatePodsCommand(k, PinAnnotation, Pin(g.PodAnnotations()[PinAnnotation], version))
}

// PodAnnotations returns the annotations that istiod copies to the pods.
func (g *Gateway) PodAnnotations() map[string]string { return g.ForPods().PodAnnotations() }

// gatewayResource has its group, because Istio and other projects also define a
// resource named gateway.
const gatewayResource = "gateway.gateway.networking.k8s.io"

// AnnotatePodsCommand returns the command that gives the pods of g an annotation.
func (g *Gateway) AnnotatePodsCommand(k kubectl.Command, name, value string) string {
	if g.Spec.Infrastructure.Annotations == nil {
		return g.AnnotateCommand(k, name, value)
	}
	patch := encode(object{"spec": object{"infrastructure": object{"annotations": object{name: value}}}})
	return g.editCommand(k, "patch", "--type", "merge", "-p", patch)
}

// AnnotateCommand returns the command that annotates g itself. That is where
// istiod reads the image, even if g has infrastructure annotations.
func (g *Gateway) AnnotateCommand(k kubectl.Command, name, value string) string {
	if _, set := g.Metadata.Annotations[name]; set {
		return g.editCommand(k, "annotate", name+"="+value, "--overwrite")
	}
	return g.editCommand(k, "annotate", name+"="+value)
}

// editCommand returns the command that edits g and leaves its owners as they are.
func (g *Gateway) editCommand(k kubectl.Command, verb string, args ...string) string {
	object := []string{gatewayResource, g.Metadata.Name, "-n", g.Metadata.Namespace}
	edit := k.CommandLine(slices.Concat([]string{verb}, object, args)...)
	return k.KeepOwners(edit, g.Metadata.ManagedFields, object...)
}
