package conformance

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"sigs.k8s.io/yaml"

	"github.com/gowaypoint/gowaypoint/authz/istio"
)

// GeneratedResourceNamePrefix is the name prefix of the matrix's objects.
const GeneratedResourceNamePrefix = "conformance-"

// MatrixOmissions lists what the matrix does not test on any Istio release.
const MatrixOmissions = `The matrix leaves out CUSTOM, jwksUri and experimental.envoy.filters.*, which
need other servers or filters; connection.sni with TLS, ALLOW policies on a
Gateway and policies on a GatewayClass, which would affect other Services;
selectors, which waypoints ignore; ServiceEntries; the logs of AUDIT and dry
runs; and policy changes.`

// The matrix's ports are unusual, because istiod enables protocol detection for
// a port number in all Services at once. Those below detectedPort are HTTP, and
// those above it are TCP.
const detectedPort = 48182

// isTCPPort reports whether a port of the matrix is declared as TCP.
func isTCPPort(port uint16) bool { return port > detectedPort }

// matrixPodPort is the containerPort in matrixPodYAML.
const matrixPodPort = 8080

// matrixPodYAML is the backend of the TCP ports, where a missing endpoint would
// look like a denial. It meets the restricted Pod Security Standard.
const matrixPodYAML = `apiVersion: apps/v1
kind: Deployment
metadata: {name: conformance-tcp, namespace: %q}
spec:
  selector: {matchLabels: {waypoint-conformance: tcp}}
  template:
    metadata: {labels: {waypoint-conformance: tcp}}
    spec:
      serviceAccountName: conformance-tcp
      automountServiceAccountToken: false
      securityContext: {runAsNonRoot: true, runAsUser: 65532, seccompProfile: {type: RuntimeDefault}}
      containers:
      - name: app
        image: mccutchen/go-httpbin:2.18.3
        ports: [{containerPort: 8080}]
        resources: {limits: {cpu: 100m, memory: 64Mi}}
        securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
`

// GenerateManifests returns the matrix for the newest Istio release.
func GenerateManifests(namespace, gateway string) string {
	return GenerateManifestsFor(namespace, gateway, istio.Newest)
}

// GenerateManifestsFor returns the objects of the matrix that the given Istio
// release accepts, as YAML. The namespace must be a valid name.
func GenerateManifestsFor(namespace, gateway string, version istio.Version) string {
	var documents []string
	add := func(apiVersion, kind string, metadata, spec object) {
		metadata["namespace"] = namespace
		o := object{"apiVersion": apiVersion, "kind": kind, "metadata": metadata}
		if spec != nil {
			o["spec"] = spec
		}
		documents = append(documents, string(must(yaml.Marshal(o))))
	}
	keys := newMatrixKeys()
	accounts := map[string]bool{"conformance-tcp": true}
	for _, c := range matrixCases(namespace) {
		if predates(version, c.Since) {
			continue
		}
		name := GeneratedResourceNamePrefix + c.Name
		ports := map[uint16]bool{}
		for _, r := range slices.Concat(c.Allow, c.Deny) {
			accounts[r.account()] = true
			ports[c.port(&r)] = true
		}
		add("v1", "Service", object{"name": name, "labels": object{"istio.io/use-waypoint": gateway}}, serviceSpec(ports))
		target := []object{{"kind": "Service", "group": "", "name": name}}
		if c.JWTRules != nil {
			add("security.istio.io/v1", "RequestAuthentication", object{"name": name},
				object{"targetRefs": target, "jwtRules": keys.completeRules(c.JWTRules)})
		}
		for i, p := range c.Policies {
			metadata := object{"name": strings.TrimSuffix(fmt.Sprint(name, "-", i), "-0")}
			spec := object{"targetRefs": target, "action": cmp.Or(p.Action, "ALLOW")}
			if p.Rules != nil {
				spec["rules"] = p.Rules
			}
			if p.OmitsAction {
				delete(spec, "action")
			}
			if p.TargetRefs != nil {
				spec["targetRefs"] = p.TargetRefs
			}
			if p.Annotations != nil {
				metadata["annotations"] = p.Annotations
			}
			if p.DryRun {
				metadata["annotations"] = object{"istio.io/dry-run": "true"}
			}
			if p.Gateway {
				spec["targetRefs"] = []object{{"kind": "Gateway", "group": "gateway.networking.k8s.io", "name": gateway}}
			}
			add("security.istio.io/v1", "AuthorizationPolicy", metadata, spec)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(accounts)) {
		add("v1", "ServiceAccount", object{"name": name}, nil)
	}
	return strings.Join(append(documents, fmt.Sprintf(matrixPodYAML, namespace)), "---\n")
}

// serviceSpec returns a Service with the given ports. It has a pod only if they
// are TCP ports.
func serviceSpec(numbers map[uint16]bool) object {
	spec := object{}
	var ports []object
	for _, n := range slices.Sorted(maps.Keys(numbers)) {
		prefix := "http-"
		if n == detectedPort {
			prefix = "detect-"
		} else if isTCPPort(n) {
			prefix = "tcp-"
			spec["selector"] = object{"waypoint-conformance": "tcp"}
		}
		ports = append(ports, object{"name": fmt.Sprint(prefix, n), "port": n, "targetPort": matrixPodPort})
	}
	spec["ports"] = ports
	return spec
}
