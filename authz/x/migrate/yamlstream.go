package migrate

import (
	"encoding/json"
	"errors"
	"fmt"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"sigs.k8s.io/yaml"

	"github.com/gowaypoint/gowaypoint/authz/istio"
)

// A yamlStream accumulates Kubernetes resources as a multi-document YAML file.
type yamlStream struct {
	text []byte
	err  error
}

// add appends a resource with the given namespace, name and spec, of the same
// kind as s.
func (d *yamlStream) add(s sidecarPolicyResource, namespace, name string, spec proto.Message) {
	metadata := map[string]any{"namespace": namespace, "name": name}
	if s.policy != nil && s.policy.Annotations[istio.DryRun] != "" {
		metadata["annotations"] = map[string]string{istio.DryRun: s.policy.Annotations[istio.DryRun]}
	}
	body, err := protojson.Marshal(spec)
	d.err = errors.Join(d.err, err)
	d.append(fmt.Sprintf("# Converted from %s %q.\n", s.Kind, s.Namespace+"/"+s.Name), map[string]any{
		"apiVersion": "security.istio.io/v1", "kind": s.Kind, "metadata": metadata, "spec": json.RawMessage(body),
	})
}

func (d *yamlStream) addGateway(namespace, name string) {
	d.append("", map[string]any{
		"apiVersion": "gateway.networking.k8s.io/v1", "kind": "Gateway",
		"metadata": map[string]any{"namespace": namespace, "name": name},
		"spec": map[string]any{
			"gatewayClassName": istio.WaypointClass,
			"listeners":        []any{map[string]any{"name": "mesh", "port": 15008, "protocol": "HBONE"}},
		},
	})
}

func (d *yamlStream) append(comment string, resource map[string]any) {
	text, err := yaml.Marshal(resource)
	if len(d.text) > 0 {
		d.text = append(d.text, "---\n"...)
	}
	d.text, d.err = append(append(d.text, comment...), text...), errors.Join(d.err, err)
}
