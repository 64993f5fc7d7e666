package manifests

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/mesh"
	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
)

// objectRef names a Service or Gateway that the manifests refer to.
type objectRef struct {
	Kind, Name, Namespace string
	Port                  uint16
}

// partialKubeObject has the fields that [manifestIndex] reads from a Kubernetes
// object of any kind. Decoding errors are ignored, because [Load] reports them.
type partialKubeObject struct {
	Metadata struct {
		Namespace, CreationTimestamp string
		Labels, Annotations          map[string]string
	}
	Status struct {
		PodIP      string
		Conditions []struct{ Type, Status string }
	}
	Spec struct {
		GatewayClassName string
		Host             string
		Hosts, Gateways  []string
		Subsets          []struct{ Labels map[string]string }
		Selector         struct{ MatchLabels map[string]string }
		ParentRefs       []objectRef
		TargetRef        objectRef
		TargetRefs       []objectRef
		Template         struct {
			Metadata struct{ Labels, Annotations map[string]string }
		}
		Listeners []struct {
			AllowedRoutes struct{ Namespaces mesh.AllowedRoutes }
		}
		Infrastructure struct{ ParametersRef any }
	}
}

// namespacedPodLabels is the namespace and the labels of a pod, or of a pod
// selector.
type namespacedPodLabels struct {
	namespace string
	labels    map[string]string
}

// A manifestIndex records which objects the user's manifests define and refer
// to.
type manifestIndex struct {
	definedObjects     map[string]bool // by kind, and by [manifest.UndecodedResource.String]
	hasWaypoint        bool
	hostParser         hostParser
	referencedGateways []objectRef
	referencedServices []objectRef
	// By Service key; defined by a ServiceEntry.
	externalHosts      map[string]bool
	subsets            map[string][]map[string]string // labels by Service key
	accounts           []ServiceAccount
	pods               []namespacedPodLabels
	policyPodSelectors []namespacedPodLabels // of policies
	generated          []string
}

// AddDefaultManifests combines userFiles with the demo's default manifests, so
// that the user can try a single policy or route. If userFiles already defines
// a waypoint and a Service, only the clients that its policies name are added.
//
// A user's object replaces the default object with the same kind and name. If
// the user supplies any policy, all default policies are removed.
//
// Services, pods and service accounts that userFiles refers to but does not
// define are created automatically. The result generated describes them.
//
// If the demo is running, pass its waypoint as running, so that a generated
// waypoint keeps its name.
func AddDefaultManifests(userFiles, defaults []File, running Waypoint) (all []File, generated []string) {
	mi := &manifestIndex{
		definedObjects: map[string]bool{},
		externalHosts:  map[string]bool{},
		subsets:        map[string][]map[string]string{},
	}
	resources := readValidResources(userFiles)
	for _, r := range resources {
		mi.hostParser.addKnown(r)
	}
	for _, r := range resources {
		mi.recordDefinition(r)
		mi.collectReferences(r)
	}
	if mi.hasWaypoint && mi.definedObjects["Service"] {
		all = slices.Clone(userFiles)
		if text := mi.generateClients(); len(text) > 0 {
			all = append(all, File{Name: "generated manifests", Data: text, onlyClients: true})
		}
		return all, mi.generated
	}
	hasPolicy := mi.definedObjects["AuthorizationPolicy"]
	guessed := mi.guessWaypoint(resources)
	var text strings.Builder
	for _, r := range readValidResources(defaults) {
		switch {
		case r.Kind == "Gateway" && !mi.hasWaypoint:
			w := mi.chooseWaypointName(cmp.Or(running, guessed, Waypoint{r.Namespace, r.Name}))
			fmt.Fprintf(&text, waypointTemplate, w.Name, w.Namespace)
		case r.Kind == "Gateway", r.Kind == "AuthorizationPolicy" && hasPolicy, mi.definedObjects[r.String()]:
		default:
			mi.recordDefinition(r)
			fmt.Fprintf(&text, "\n--- %s\n", withNamespace(r))
		}
	}
	return append(slices.Clone(userFiles),
		File{Name: "defaults", BuiltIn: true, Data: []byte(text.String())},
		File{Name: "generated manifests", Data: mi.generateMissingManifests()},
	), mi.generated
}

// withNamespace returns the JSON of a built-in object with an explicit
// namespace, so that the namespace of the user's files does not apply to it.
func withNamespace(r *manifest.UndecodedResource) []byte {
	if r.Kind == "Namespace" || decodePartialObject(r).Metadata.Namespace != "" {
		return r.JSON()
	}
	return bytes.Replace(r.JSON(), []byte(`"metadata":{`), []byte(`"metadata":{"namespace":"default",`), 1)
}

func readValidResources(files []File) []*manifest.UndecodedResource {
	var all []*manifest.UndecodedResource
	for _, f := range files {
		// Load reports errors.
		resources, _ := f.resources()
		all = append(all, resources...)
	}
	return all
}

func decodePartialObject(r *manifest.UndecodedResource) *partialKubeObject {
	var outline partialKubeObject
	_ = json.Unmarshal(r.JSON(), &outline)
	return &outline
}

func serviceKey(namespace, name string) string { return "Service " + namespace + "/" + name }

// recordDefinition records in the index that the user's manifests define the
// Kubernetes object r.
func (mi *manifestIndex) recordDefinition(r *manifest.UndecodedResource) {
	if r.Kind == "Gateway" && r.Group() != gatewayAPIGroup {
		return // Istio's own Gateway kind is always an ingress or egress gateway
	}
	mi.definedObjects[r.Kind] = true
	mi.definedObjects[r.String()] = true
	outline := decodePartialObject(r)
	spec := &outline.Spec
	switch {
	case r.Kind == "Gateway":
		mi.hasWaypoint = mi.hasWaypoint || isWaypointForServices(spec.GatewayClassName, outline.Metadata.Labels)
	case r.Kind == "Pod":
		mi.pods = append(mi.pods, namespacedPodLabels{r.Namespace, outline.Metadata.Labels})
	case r.Group() == "apps":
		mi.pods = append(mi.pods, namespacedPodLabels{r.Namespace, spec.Template.Metadata.Labels})
	case r.Kind == "ServiceEntry":
		for _, host := range spec.Hosts {
			namespace, name, _ := mi.hostParser.parseServiceHost(host, r.Namespace)
			mi.externalHosts[serviceKey(namespace, name)] = true
		}
	}
}

// collectReferences records the objects that r refers to, unless the demo skips
// r.
func (mi *manifestIndex) collectReferences(r *manifest.UndecodedResource) {
	spec := &decodePartialObject(r).Spec
	switch r.Kind {
	case "VirtualService":
		if !appliesToMesh(spec.Gateways) {
			return
		}
		for _, host := range spec.Hosts {
			mi.addHost(host, r.Namespace, 0)
		}
	case "HTTPRoute", "GRPCRoute":
		if !slices.ContainsFunc(spec.ParentRefs, func(p objectRef) bool { return p.Kind == "Service" }) {
			return
		}
	case "DestinationRule":
		namespace, name, _ := mi.hostParser.parseServiceHost(spec.Host, r.Namespace)
		for _, s := range spec.Subsets {
			mi.subsets[serviceKey(namespace, name)] = append(mi.subsets[serviceKey(namespace, name)], s.Labels)
		}
	case "AuthorizationPolicy":
		if len(spec.Selector.MatchLabels) > 0 {
			mi.policyPodSelectors = append(mi.policyPodSelectors,
				namespacedPodLabels{r.Namespace, spec.Selector.MatchLabels})
		}
	case "RequestAuthentication", "WasmPlugin", "TrafficExtension", "EnvoyFilter":
	default:
		return
	}
	var object struct{ Spec any }
	_ = json.Unmarshal(r.JSON(), &object)
	mi.collectRefs(object.Spec, "", r.Namespace)
}

func (mi *manifestIndex) addHost(host, defaultNamespace string, port uint16) {
	if namespace, name, ok := mi.hostParser.parseServiceHost(host, defaultNamespace); ok {
		mi.referencedServices = append(mi.referencedServices, objectRef{Name: name, Namespace: namespace, Port: port})
	}
}

// collectRefs adds to the index the objects that one manifest field refers to.
// value is the field's decoded value, field is its name, and namespace is that
// of the object that contains it.
func (mi *manifestIndex) collectRefs(value any, field, namespace string) {
	switch value := value.(type) {
	case []any:
		for _, item := range value {
			mi.collectRefs(item, field, namespace)
		}
	case map[string]any:
		switch field {
		case "targetRef", "targetRefs", "parentRefs", "backendRefs":
			mi.addReference(value, field, namespace)
		case "destination":
			host, _ := value["host"].(string)
			port, _ := value["port"].(map[string]any)
			number, _ := port["number"].(float64)
			mi.addHost(host, namespace, uint16(number))
		case "when":
			key, _ := value["key"].(string)
			if name, ok := strings.CutPrefix(key, "source."); ok { // source.namespace is like namespaces
				mi.collectRefs(value["values"], name+"s", namespace)
			}
		case "pluginConfig", "headers", "configPatches":
			// These have arbitrary keys.
		default:
			for _, name := range slices.Sorted(maps.Keys(value)) {
				mi.collectRefs(value[name], name, namespace)
			}
		}
	case string:
		parts := strings.Split(value, "/")
		id, isPrincipal := istioname.ParsePrincipal(value)
		switch {
		case field == "host":
			mi.addHost(value, namespace, 0)
		case field == "principals" && len(parts) > 3 && id.Namespace != "" && strings.HasSuffix(value, "/*"):
			mi.accounts = append(mi.accounts, ServiceAccount{id.Namespace, "default"})
		case field == "principals" && isPrincipal:
			mi.accounts = append(mi.accounts, ServiceAccount{id.Namespace, id.ServiceAccount})
		case field == "serviceAccounts" && len(parts) == 2:
			mi.accounts = append(mi.accounts, ServiceAccount{parts[0], parts[1]})
		case field == "serviceAccounts":
			mi.accounts = append(mi.accounts, ServiceAccount{namespace, value})
		case field == "namespaces":
			mi.accounts = append(mi.accounts, ServiceAccount{value, "default"})
		}
	}
}

func (mi *manifestIndex) addReference(value map[string]any, field, namespace string) {
	text, err := json.Marshal(value)
	ref := objectRef{Namespace: namespace}
	if err != nil || json.Unmarshal(text, &ref) != nil || ref.Name == "" {
		return
	}
	switch {
	case ref.Kind == "Gateway" && field != "parentRefs":
		mi.referencedGateways = append(mi.referencedGateways, ref)
	case ref.Kind == "Service", ref.Kind == "" && field == "backendRefs":
		mi.referencedServices = append(mi.referencedServices, ref)
	}
}

// guessWaypoint returns the waypoint that the user's objects would have in a
// cluster: one whose identity a policy names, or else the one that istioctl
// creates in the namespace of the first Service. The result is zero if nothing
// points to a namespace.
func (mi *manifestIndex) guessWaypoint(resources []*manifest.UndecodedResource) Waypoint {
	for _, a := range mi.accounts {
		if strings.Contains(a.Name, "waypoint") && a.IsValid() {
			return Waypoint(a)
		}
	}
	var namespaces []string
	for _, r := range resources {
		if r.Kind == "Service" {
			namespaces = append(namespaces, r.Namespace)
		}
	}
	for _, s := range mi.referencedServices {
		namespaces = append(namespaces, s.Namespace)
	}
	for _, s := range mi.policyPodSelectors {
		namespaces = append(namespaces, s.namespace)
	}
	for _, namespace := range namespaces {
		isIn := func(r *manifest.UndecodedResource) bool { return r.Namespace == namespace }
		if namespace != rootNamespace && slices.ContainsFunc(resources, isIn) {
			return Waypoint{namespace, "waypoint"}
		}
	}
	return Waypoint{}
}

// chooseWaypointName returns the namespace and name for the waypoint that the
// demo creates. If the user's manifests refer to a Gateway that they do not
// define, the waypoint gets the first such name, so that the references work.
// Otherwise the result is fallback, with the prefix "demo-" if that name is
// already in use.
func (mi *manifestIndex) chooseWaypointName(fallback Waypoint) Waypoint {
	for _, g := range mi.referencedGateways {
		if !mi.definedObjects["Gateway "+g.Namespace+"/"+g.Name] {
			return Waypoint{g.Namespace, g.Name}
		}
	}
	if mi.definedObjects["Gateway "+fallback.Namespace+"/"+fallback.Name] {
		fallback.Name = "demo-" + fallback.Name
	}
	return fallback
}

const (
	waypointTemplate = `
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: %q, namespace: %q}
spec: {gatewayClassName: istio-waypoint, listeners: [{name: mesh, port: 15008, protocol: HBONE}]}
`
	serviceTemplate = `
---
apiVersion: v1
kind: Service
metadata: {name: %q, namespace: %q}
spec: {selector: {app: %[1]q}, ports: [{name: http, port: %[3]d}]}
`
	podTemplate = `
---
apiVersion: v1
kind: Pod
metadata: {name: %q, namespace: %q, labels: %s}
spec: {serviceAccountName: %q, containers: [{name: app}]}
`
	serviceAccountTemplate = `
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: %q, namespace: %q}
`
)

// generateMissingManifests returns the manifests of the Services and service
// accounts that are referred to but not defined.
func (mi *manifestIndex) generateMissingManifests() []byte {
	selectorLabels := map[string]map[string]string{}
	for _, s := range mi.policyPodSelectors {
		name := firstNonEmptyLabel(s.labels, "", "app", "app.kubernetes.io/name")
		if name != "" && !slices.ContainsFunc(mi.pods, func(p namespacedPodLabels) bool {
			return p.namespace == s.namespace && mesh.Selects(s.labels, p.labels)
		}) {
			mi.referencedServices = append(mi.referencedServices, objectRef{Name: name, Namespace: s.namespace})
			selectorLabels[serviceKey(s.namespace, name)] = s.labels
		}
	}
	// A policy does not name the Service's port, but a route may.
	ports := map[string]uint16{}
	for _, s := range mi.referencedServices {
		ports[serviceKey(s.Namespace, s.Name)] = cmp.Or(ports[serviceKey(s.Namespace, s.Name)], s.Port)
	}

	var out strings.Builder
	for _, s := range mi.referencedServices {
		key := serviceKey(s.Namespace, s.Name)
		if mi.definedObjects[key] || mi.externalHosts[key] {
			continue
		}
		mi.definedObjects[key] = true
		port := cmp.Or(ports[key], 80)
		mi.generated = append(mi.generated, fmt.Sprintf("%s, port %d", key, port))
		fmt.Fprintf(&out, serviceTemplate, s.Name, s.Namespace, port)
		subsets := mi.subsets[key]
		if len(subsets) == 0 {
			subsets = []map[string]string{nil}
		}
		for i, subset := range subsets {
			name, labels := s.Name, map[string]string{"app": s.Name}
			if subset != nil {
				name += "-" + cmp.Or(subset["version"], fmt.Sprint(i))
			}
			maps.Copy(labels, selectorLabels[key])
			maps.Copy(labels, subset)
			text, _ := json.Marshal(labels) // a map of strings always encodes
			fmt.Fprintf(&out, podTemplate, name, s.Namespace, text, s.Name)
		}
	}
	return append([]byte(out.String()), mi.generateClients()...)
}

// generateClients returns the manifests of the service accounts that policies
// name but that are not defined.
func (mi *manifestIndex) generateClients() []byte {
	var out strings.Builder
	for _, a := range mi.accounts {
		if key := "ServiceAccount " + a.String(); a.IsValid() && !mi.definedObjects[key] {
			mi.definedObjects[key] = true
			mi.generated = append(mi.generated, key)
			fmt.Fprintf(&out, serviceAccountTemplate, a.Name, a.Namespace)
		}
	}
	return []byte(out.String())
}
