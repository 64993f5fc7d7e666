// Package meshgen generates directories of manifests that resemble a real mesh,
// for tests and benchmarks that need large inputs.
//
//	err := meshgen.WriteManifests(dir, meshgen.Options{PolicyCount: 20_000})
//
// Each team has a namespace with Services, their Deployments, and twenty
// policies. Most policies apply to one Service, through targetRefs or a pod
// selector, and a few apply to the whole namespace or its waypoint. Half of the
// namespaces use a waypoint, and the others rely on ztunnel or sidecars. The
// root namespace has one mesh-wide policy. The same options always produce the
// same files.
package meshgen

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
)

// Options configures [WriteManifests].
type Options struct {
	// PolicyCount is the approximate number of AuthorizationPolicies to
	// generate.
	PolicyCount int
	// ModifyOnePolicyRule adds a method to one rule in the first namespace, so
	// that two generated directories can be compared.
	ModifyOnePolicyRule bool
	// GenerateRealisticMesh makes the mesh more like one that has grown over
	// years. Each namespace gets twelve Services, and each policy has one to
	// four distinct rules.
	GenerateRealisticMesh bool
}

// These are the numbers of policies and Services in each generated namespace.
const (
	policiesPerNamespace       = 20
	servicesPerNamespace       = 8
	variedServicesPerNamespace = 12 // with Options.GenerateRealisticMesh
)

// WriteManifests creates in dir one subdirectory for each namespace and one for
// the mesh-wide resources.
func WriteManifests(dir string, o Options) error {
	files := map[string]string{"mesh/mesh.yaml": rootNamespaceManifest}
	for i := range max(o.PolicyCount/policiesPerNamespace, 1) {
		g := namespaceManifestGenerator{
			name:                  fmt.Sprintf("team-%04d", i),
			teamIndex:             i,
			modifyFirstPolicyRule: o.ModifyOnePolicyRule && i == 0,
			generateRealisticMesh: o.GenerateRealisticMesh,
		}
		files[g.name+"/namespace.yaml"] = g.namespaceYAML()
		files[g.name+"/workloads.yaml"] = g.workloadsYAML()
		files[g.name+"/policies.yaml"] = g.authorizationPoliciesYAML()
	}
	for name, text := range files {
		file := filepath.Join(dir, name)
		if err := os.MkdirAll(filepath.Dir(file), 0o750); err != nil {
			return err
		}
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			return err
		}
	}
	return nil
}

const rootNamespaceManifest = `apiVersion: v1
kind: Namespace
metadata: {name: istio-system}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: istio, namespace: istio-system}
data:
  mesh: |-
    trustDomain: cluster.local
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: no-legacy, namespace: istio-system}
spec:
  action: DENY
  rules:
  - from:
    - source: {namespaces: [legacy]}
`

// A namespaceManifestGenerator generates the manifests of one namespace.
type namespaceManifestGenerator struct {
	name                  string
	teamIndex             int
	modifyFirstPolicyRule bool
	generateRealisticMesh bool
}

// numServicesToGenerate returns the number of Services in the team's namespace.
func (g *namespaceManifestGenerator) numServicesToGenerate() int {
	if g.generateRealisticMesh {
		return variedServicesPerNamespace
	}
	return servicesPerNamespace
}

// isAmbient reports whether the team's pods use ambient mode instead of
// sidecars.
func (g *namespaceManifestGenerator) isAmbient() bool    { return g.teamIndex%4 != 3 }
func (g *namespaceManifestGenerator) usesWaypoint() bool { return g.teamIndex%2 == 0 }

func (g *namespaceManifestGenerator) namespaceYAML() string {
	labels := "istio-injection: enabled"
	if g.isAmbient() {
		labels = "istio.io/dataplane-mode: ambient"
	}
	if !g.usesWaypoint() {
		return fmt.Sprintf("apiVersion: v1\nkind: Namespace\nmetadata: {name: %s, labels: {%s}}\n", g.name, labels)
	}
	return fmt.Sprintf(`apiVersion: v1
kind: Namespace
metadata: {name: %[1]s, labels: {%[2]s, istio.io/use-waypoint: waypoint}}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: waypoint, namespace: %[1]s}
spec:
  gatewayClassName: istio-waypoint
  listeners: [{name: mesh, port: 15008, protocol: HBONE}]
`, g.name, labels)
}

func serviceName(i int) string {
	return []string{
		"cart", "orders", "stock", "users", "mail", "search", "prices", "reports", "billing", "images",
		"sessions", "audit",
	}[i%variedServicesPerNamespace]
}

func (g *namespaceManifestGenerator) workloadsYAML() string {
	var b strings.Builder
	for i := range g.numServicesToGenerate() {
		fmt.Fprintf(&b, `---
apiVersion: v1
kind: Service
metadata:
  name: %[1]s
  namespace: %[2]s
spec:
  selector: {app: %[1]s}
  ports:
  - {name: http, port: 80, targetPort: 8080}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: %[1]s
  namespace: %[2]s
spec:
  replicas: 2
  selector: {matchLabels: {app: %[1]s}}
  template:
    metadata:
      labels: {app: %[1]s, tier: %[3]s}
    spec:
      serviceAccountName: %[1]s
      containers:
      - name: web
        image: registry.example/%[2]s/%[1]s:1.0
        ports: [{containerPort: 8080}]
`, serviceName(i), g.name, []string{"front", "back"}[i%2])
	}
	return b.String()
}

func (g *namespaceManifestGenerator) authorizationPoliciesYAML() string {
	var b strings.Builder
	for i := range policiesPerNamespace {
		g.writePolicy(&b, i)
	}
	return b.String()
}

// writePolicy writes the team's i-th policy to b.
func (g *namespaceManifestGenerator) writePolicy(b *strings.Builder, i int) {
	name := serviceName(i % g.numServicesToGenerate())
	head := ""
	rule := ""
	caller := fmt.Sprintf("cluster.local/ns/team-%04d/sa/%s", g.teamIndex/7*7+i%7,
		serviceName((i+3)%servicesPerNamespace))
	target := fmt.Sprintf("  targetRefs:\n  - {kind: Service, group: \"\", name: %s}\n", name)
	if !g.usesWaypoint() {
		target = fmt.Sprintf("  selector:\n    matchLabels: {app: %s}\n", name)
	}
	methods := "[GET, HEAD]"
	if g.modifyFirstPolicyRule && i == 0 {
		methods = "[GET, HEAD, DELETE]"
	}
	switch {
	case i < servicesPerNamespace:
		head = target
		rule = fmt.Sprintf("  - from:\n    - source: {principals: [%s]}\n    to:\n    - operation: {methods: %s, "+
			"paths: [/%s, \"/%s/*\"]}\n", caller, methods, name, name)
	case i < 2*servicesPerNamespace:
		head = target
		rule = fmt.Sprintf("  - from:\n    - source: {namespaces: [team-%04d, monitoring]}\n    to:\n    - operation: "+
			"{methods: [POST], paths: [\"/%s/%d/*\"]}\n", g.teamIndex+i%3+1, name, i)
	case i == 2*servicesPerNamespace:
		head = "  action: DENY\n" + target
		rule = "  - to:\n    - operation: {paths: [\"/admin*\"]}\n"
	case i == 2*servicesPerNamespace+1:
		head = "  selector:\n    matchLabels: {tier: back}\n"
		rule = fmt.Sprintf("  - from:\n    - source: {principals: [cluster.local/ns/%s/sa/waypoint]}\n", g.name)
	case i == 2*servicesPerNamespace+2 && g.usesWaypoint():
		head = "  targetRefs:\n  - {kind: Gateway, group: gateway.networking.k8s.io, name: waypoint}\n"
		rule = "  - from:\n    - source: {namespaces: [monitoring]}\n    to:\n    - operation: {paths: [/healthz]}\n"
	default:
		head = "  action: DENY\n"
		rule = fmt.Sprintf("  - from:\n    - source: {namespaces: [sandbox-%d]}\n", i)
	}
	for k := range i % 4 {
		if !g.generateRealisticMesh || strings.HasPrefix(head, "  action: DENY") || strings.Contains(head, "tier: back") {
			break
		}
		n := g.teamIndex*31 + i*7 + k
		rule += fmt.Sprintf("  - from:\n    - source: {principals: [cluster.local/ns/team-%04d/sa/%s]}\n    to:\n  "+
			"  - operation: {methods: [%s], paths: [\"/%s/v%d/*\", /%s/%d]}\n",
			n%997, serviceName(n), []string{"GET", "PUT", "POST", "PATCH", "DELETE"}[n%5], name, n%89, name, n)
	}
	fmt.Fprintf(b,
		"---\napiVersion: security.istio.io/v1\nkind: AuthorizationPolicy\nmetadata:\n  name: %s-%d\n  namespace: "+
			"%s\nspec:\n%s  rules:\n%s", name, i, g.name, head, rule)
}
