// Package meshgen writes folders of manifests that look like those of a real mesh, for tests and benchmarks that need many of them.
//
//	err := meshgen.Write(dir, meshgen.Options{Policies: 20_000})
//
// Each team has a namespace with Services, the Deployments behind them, and some twenty policies: most name a Service in targetRefs, some select
// pods, a few hold for the whole namespace or for its waypoint. Half of the namespaces use a waypoint, the others have the pods' ztunnels or
// sidecars. The root namespace has a policy for the whole mesh. The same options write the same files.
//
// It is part of the command line's inside, which may change with any release: see docs/reference/compatibility.md.
package meshgen

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
)

// Options of Write.
type Options struct {
	// Policies is how many AuthorizationPolicies there are, about.
	PolicyCount int
	// Changed adds a method to one rule of the first namespace, for comparing two folders.
	Changed bool
	// Varied gives each namespace a dozen Services, and policies one to four rules of which no two are alike, as people write them over the years.
	Varied bool
}

// perNamespace is how many policies a team has, services how many Services.
const (
	policiesPerNamespace       = 20
	servicesPerNamespace       = 8
	variedServicesPerNamespace = 12 // with Options.Varied
)

// Write makes a folder for each namespace, and one for the mesh.
func Write(dir string, o Options) error {
	files := map[string]string{"mesh/mesh.yaml": rootNamespaceManifest}
	for i := range max(o.PolicyCount/policiesPerNamespace, 1) {
		t := team{name: fmt.Sprintf("team-%04d", i), number: i, changed: o.Changed && i == 0, varied: o.Varied}
		files[t.name+"/namespace.yaml"] = t.namespaceYAML()
		files[t.name+"/workloads.yaml"] = t.workloadsYAML()
		files[t.name+"/policies.yaml"] = t.policiesYAML()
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

// team is a namespace.
type team struct {
	name    string
	number  int
	changed bool
	varied  bool
}

// services is how many it has.
func (t *team) serviceCount() int {
	if t.varied {
		return variedServicesPerNamespace
	}
	return servicesPerNamespace
}

// ambient tells how its pods take part in the mesh, waypoint whether its Services use one.
func (t *team) isAmbient() bool    { return t.number%4 != 3 }
func (t *team) usesWaypoint() bool { return t.number%2 == 0 }

func (t *team) namespaceYAML() string {
	labels := "istio-injection: enabled"
	if t.isAmbient() {
		labels = "istio.io/dataplane-mode: ambient"
	}
	if !t.usesWaypoint() {
		return fmt.Sprintf("apiVersion: v1\nkind: Namespace\nmetadata: {name: %s, labels: {%s}}\n", t.name, labels)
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
`, t.name, labels)
}

func serviceName(i int) string {
	return []string{
		"cart", "orders", "stock", "users", "mail", "search", "prices", "reports", "billing", "images",
		"sessions", "audit",
	}[i%variedServicesPerNamespace]
}

func (t *team) workloadsYAML() string {
	var b strings.Builder
	for i := range t.serviceCount() {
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
`, serviceName(i), t.name, []string{"front", "back"}[i%2])
	}
	return b.String()
}

func (t *team) policiesYAML() string {
	var b strings.Builder
	for i := range policiesPerNamespace {
		t.writePolicy(&b, i)
	}
	return b.String()
}

// policy writes the i-th policy of a team.
func (t *team) writePolicy(b *strings.Builder, i int) {
	name, head, rule := serviceName(i%t.serviceCount()), "", ""
	caller := fmt.Sprintf("cluster.local/ns/team-%04d/sa/%s", t.number/7*7+i%7, serviceName((i+3)%servicesPerNamespace))
	target := fmt.Sprintf("  targetRefs:\n  - {kind: Service, group: \"\", name: %s}\n", name)
	if !t.usesWaypoint() {
		target = fmt.Sprintf("  selector:\n    matchLabels: {app: %s}\n", name)
	}
	methods := "[GET, HEAD]"
	if t.changed && i == 0 {
		methods = "[GET, HEAD, DELETE]"
	}
	switch {
	case i < servicesPerNamespace:
		head, rule = target,
			fmt.Sprintf("  - from:\n    - source: {principals: [%s]}\n    to:\n    - operation: {methods: %s, "+
				"paths: [/%s, \"/%s/*\"]}\n", caller, methods, name, name)
	case i < 2*servicesPerNamespace:
		head, rule = target,
			fmt.Sprintf("  - from:\n    - source: {namespaces: [team-%04d, monitoring]}\n    to:\n    - operation: "+
				"{methods: [POST], paths: [\"/%s/%d/*\"]}\n", t.number+i%3+1, name, i)
	case i == 2*servicesPerNamespace:
		head, rule = "  action: DENY\n"+target, "  - to:\n    - operation: {paths: [\"/admin*\"]}\n"
	case i == 2*servicesPerNamespace+1:
		head, rule = "  selector:\n    matchLabels: {tier: back}\n",
			fmt.Sprintf("  - from:\n    - source: {principals: [cluster.local/ns/%s/sa/waypoint]}\n", t.name)
	case i == 2*servicesPerNamespace+2 && t.usesWaypoint():
		head, rule = "  targetRefs:\n  - {kind: Gateway, group: gateway.networking.k8s.io, name: waypoint}\n",
			"  - from:\n    - source: {namespaces: [monitoring]}\n    to:\n    - operation: {paths: [/healthz]}\n"
	default:
		head, rule = "  action: DENY\n", fmt.Sprintf("  - from:\n    - source: {namespaces: [sandbox-%d]}\n", i)
	}
	for k := range i % 4 {
		if !t.varied || strings.HasPrefix(head, "  action: DENY") || strings.Contains(head, "tier: back") {
			break
		}
		n := t.number*31 + i*7 + k
		rule += fmt.Sprintf("  - from:\n    - source: {principals: [cluster.local/ns/team-%04d/sa/%s]}\n    to:\n  "+
			"  - operation: {methods: [%s], paths: [\"/%s/v%d/*\", /%s/%d]}\n",
			n%997, serviceName(n), []string{"GET", "PUT", "POST", "PATCH", "DELETE"}[n%5], name, n%89, name, n)
	}
	fmt.Fprintf(b,
		"---\napiVersion: security.istio.io/v1\nkind: AuthorizationPolicy\nmetadata:\n  name: %s-%d\n  namespace: "+
			"%s\nspec:\n%s  rules:\n%s", name, i, t.name, head, rule)
}
