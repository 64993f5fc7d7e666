package migrate

import (
	"encoding/json"
	"errors"
	"fmt"
	"strings"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	securityv1beta1 "istio.io/api/security/v1beta1"
	"sigs.k8s.io/yaml"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/internal/shared/findingid"
	"github.com/gowaypoint/gowaypoint/internal/tools/policy/lint"
)

// A yamlStream accumulates Kubernetes resources as a multi-document YAML file.
type yamlStream struct {
	text []byte
	err  error
}

// add appends a resource with the given namespace, name and spec, of the same
// kind as s.
func (ys *yamlStream) add(s sidecarPolicy, namespace, name string, spec proto.Message) {
	metadata := map[string]any{"namespace": namespace, "name": name}
	annotations := map[string]string{}
	if s.policy != nil {
		for _, name := range []string{istio.DryRun, lint.DisableAnnotation} {
			if value := s.policy.Annotations[name]; value != "" {
				annotations[name] = value
			}
		}
	}
	// A policy for ztunnel is meant for the clients that bypass the waypoint. Each one
	// admits the waypoint by itself, so that rule can repeat another policy's.
	if policy, ok := spec.(*securityv1beta1.AuthorizationPolicy); ok && len(policy.GetTargetRefs()) == 0 {
		annotations[lint.DisableAnnotation] = strings.TrimPrefix(
			annotations[lint.DisableAnnotation]+","+findingid.SelectorBehindWaypoint+","+findingid.ShadowedRule, ",")
	}
	if len(annotations) > 0 {
		metadata["annotations"] = annotations
	}
	body, err := protojson.Marshal(spec)
	ys.err = errors.Join(ys.err, err)
	ys.append(fmt.Sprintf("# Converted from %s %q.\n", s.Kind, s.Namespace+"/"+s.Name), map[string]any{
		"apiVersion": "security.istio.io/v1", "kind": s.Kind, "metadata": metadata, "spec": json.RawMessage(body),
	})
}

func (ys *yamlStream) addGateway(namespace, name string) {
	ys.append("", map[string]any{
		"apiVersion": "gateway.networking.k8s.io/v1", "kind": "Gateway",
		"metadata": map[string]any{"namespace": namespace, "name": name},
		"spec": map[string]any{
			"gatewayClassName": istio.WaypointClass,
			"listeners":        []any{map[string]any{"name": "mesh", "port": 15008, "protocol": "HBONE"}},
		},
	})
}

func (ys *yamlStream) append(comment string, resource map[string]any) {
	text, err := yaml.Marshal(resource)
	if len(ys.text) > 0 {
		ys.text = append(ys.text, "---\n"...)
	}
	ys.text = append(append(ys.text, comment...), text...)
	ys.err = errors.Join(ys.err, err)
}
