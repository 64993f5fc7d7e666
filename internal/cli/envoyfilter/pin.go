package envoyfilter

import (
	"encoding/json"
	"fmt"
	"slices"

	"sigs.k8s.io/yaml"

	"github.com/gowaypoint/gowaypoint/internal/cli/kubectl"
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
		Name, Namespace string
		Annotations     map[string]string
	}
	Spec struct {
		GatewayClassName string
		Addresses        []address
		Infrastructure   struct{ Annotations map[string]string }
	}
}

type address struct{ Type string }

// Managed reports whether istiod creates the Deployment of g. It does not if g
// has a Hostname address, as the Helm chart's Gateways do.
func (g *Gateway) Managed() bool { return !slices.Contains(g.Spec.Addresses, address{"Hostname"}) }

// PinCommand returns the command that makes the pods of g report the given
// version and keeps their other settings. If istiod does not manage the pods,
// it returns an instruction instead.
func (g *Gateway) PinCommand(k kubectl.Command, version string) string {
	if !g.Managed() {
		return fmt.Sprintf("set proxyMetadata.%s to %s in the Helm values", PinVariable, version)
	}
	target := []string{"gateway", g.Metadata.Name, "-n", g.Metadata.Namespace}
	// If this field is set, istiod copies no other annotations to the pods.
	if annotations := g.Spec.Infrastructure.Annotations; annotations != nil {
		change := object{PinAnnotation: Pin(annotations[PinAnnotation], version)}
		patch := encode(object{"spec": object{"infrastructure": object{"annotations": change}}})
		return k.CommandLine(slices.Concat([]string{"patch"}, target, []string{"--type", "merge", "-p", patch})...)
	}
	config, set := g.Metadata.Annotations[PinAnnotation]
	args := slices.Concat([]string{"annotate"}, target, []string{PinAnnotation + "=" + Pin(config, version)})
	if set {
		args = append(args, "--overwrite")
	}
	return k.CommandLine(args...)
}
