package generated

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"sigs.k8s.io/yaml"

	"github.com/gowaypoint/gowaypoint/e2e/policy/differential/shrink"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// A Mesh holds the manifests that a user would apply. Its objects are shared
// between meshes, so change only a clone.
type Mesh []Object

// An Object is a Kubernetes object as decoded JSON.
type Object map[string]any

var apiVersions = map[string]string{
	"Namespace":             "v1",
	"Service":               "v1",
	"Pod":                   "v1",
	"ConfigMap":             "v1",
	"Deployment":            "apps/v1",
	"Gateway":               "gateway.networking.k8s.io/v1",
	"GatewayClass":          "gateway.networking.k8s.io/v1",
	"HTTPRoute":             "gateway.networking.k8s.io/v1",
	"AuthorizationPolicy":   "security.istio.io/v1",
	"PeerAuthentication":    "security.istio.io/v1",
	"RequestAuthentication": "security.istio.io/v1",
	"ServiceEntry":          "networking.istio.io/v1",
	"VirtualService":        "networking.istio.io/v1",
	"DestinationRule":       "networking.istio.io/v1",
	"Sidecar":               "networking.istio.io/v1",
	"TrafficExtension":      "extensions.istio.io/v1alpha1",
}

// NewObject returns an object with the given namespace/name. labels and spec are
// the insides of YAML flow mappings.
func NewObject(kind, name, labels, spec string) Object {
	metadata := "name: " + name
	if namespace, rest, ok := strings.Cut(name, "/"); ok {
		metadata = "namespace: " + namespace + ", name: " + rest
	}
	text := fmt.Sprintf("{apiVersion: %s, kind: %s, metadata: {%s, labels: {%s}}, spec: {%s}}", apiVersions[kind], kind,
		metadata, labels, spec)
	var o Object
	if err := yaml.Unmarshal([]byte(text), &o); err != nil {
		panic(fmt.Sprintf("%v in %s", err, text))
	}
	return o
}

// Kind returns the kind of o.
func (o Object) Kind() string { return o.Text("kind") }

// Namespace returns the namespace of o.
func (o Object) Namespace() string { return o.Text("metadata.namespace") }

// Name returns the name of o.
func (o Object) Name() string { return o.Text("metadata.name") }

// ID returns kind/namespace/name, the form that "waypoint authz check" accepts.
func (o Object) ID() string { return o.Kind() + "/" + o.Namespace() + "/" + o.Name() }

// Get returns the value at a path such as "spec.template", or nil.
func (o Object) Get(path string) any {
	var v any = map[string]any(o)
	for name := range strings.SplitSeq(path, ".") {
		m, _ := v.(map[string]any)
		v = m[name]
	}
	return v
}

// Text returns the string at path, or "".
func (o Object) Text(path string) string {
	s, _ := o.Get(path).(string)
	return s
}

// Map returns the mapping at path. It creates the mapping if it is missing, so
// call it only on a clone.
func (o Object) Map(path string) map[string]any {
	m := map[string]any(o)
	for name := range strings.SplitSeq(path, ".") {
		if m[name] == nil {
			m[name] = map[string]any{}
		}
		m = m[name].(map[string]any)
	}
	return m
}

// Clone returns a deep copy of o.
func (o Object) Clone() (c Object) {
	if err := json.Unmarshal(testutil.Must(json.Marshal(o)), &c); err != nil {
		panic(err)
	}
	return c
}

// Find returns the object with the given ID, or nil.
func (m Mesh) Find(id string) Object {
	if i := slices.IndexFunc(m, func(o Object) bool { return o.ID() == id }); i >= 0 {
		return m[i]
	}
	return nil
}

// OfKind returns the objects that have one of the kinds.
func (m Mesh) OfKind(kinds ...string) Mesh {
	return slices.DeleteFunc(slices.Clone(m), func(o Object) bool { return !slices.Contains(kinds, o.Kind()) })
}

// Without returns m without the object that has the given ID.
func (m Mesh) Without(id string) Mesh {
	return slices.DeleteFunc(slices.Clone(m), func(o Object) bool { return o.ID() == id })
}

// With returns m with o added or replaced.
func (m Mesh) With(o Object) Mesh { return append(m.Without(o.ID()), o) }

// YAML returns the manifests, one line per document.
func (m Mesh) YAML() string {
	var b strings.Builder
	for _, o := range m {
		fmt.Fprintf(&b, "---\n%s\n", testutil.Must(json.Marshal(o)))
	}
	return b.String()
}

// Shrink returns a smaller mesh for which fails is still true. It removes
// objects, labels, and the items of lists in policies and routes.
func Shrink(m Mesh, fails func(Mesh) bool) Mesh {
	m, _ = shrink.Minimize(m, smallerMeshes, 1, func(batch []Mesh) (int, error) {
		return slices.IndexFunc(batch, fails), nil
	})
	return m
}

func smallerMeshes(m Mesh) (out []Mesh) {
	// Policies and routes come last in a mesh, and are the most likely to go.
	for _, o := range slices.Backward(m) {
		if kind := o.Kind(); (kind != "Namespace" && o.Namespace() != "istio-system") || strings.Contains(kind, "Auth") {
			out = append(out, m.Without(o.ID()))
		}
	}
	for _, o := range m {
		for _, path := range []string{"metadata.labels", "spec.template.metadata.labels"} {
			labels, _ := o.Get(path).(map[string]any)
			for _, name := range slices.Sorted(maps.Keys(labels)) {
				if strings.Contains(name, "istio") {
					c := o.Clone()
					delete(c.Map(path), name)
					out = append(out, m.With(c))
				}
			}
		}
		for _, field := range []string{"rules", "http", "jwtRules"} {
			if list, _ := o.Get("spec." + field).([]any); len(list) > 1 {
				for i := range list {
					c := o.Clone()
					c.Map("spec")[field] = slices.Delete(slices.Clone(list), i, i+1)
					out = append(out, m.With(c))
				}
			}
		}
	}
	return out
}
