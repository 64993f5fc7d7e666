package chart

import (
	"encoding/json"
	"io/fs"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/charts"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestInvalidValuesAreRejected verifies that invalid values make rendering fail
// with an error that names the key.
func TestInvalidValuesAreRejected(t *testing.T) {
	for name, tc := range map[string]struct{ values, want string }{
		"negative replicas":         {`waypoints: [{name: a, replicas: -1}]`, "/waypoints/0/replicas"},
		"negative default":          {`defaults: {replicas: -1}`, "/defaults/replicas"},
		"fractional replicas":       {`defaults: {replicas: 1.5}`, "/defaults/replicas"},
		"unknown key":               {`replicaCount: 2`, "replicaCount"},
		"unknown key of a waypoint": {`waypoints: [{name: a, replica: 2}]`, "'replica'"},
		"unknown key, nested":       {`defaults: {drain: {seconds: 2}}`, "'seconds'"},
		"age without a unit":        {`defaults: {connections: {maxAge: "10"}}`, "/defaults/connections/maxAge"},
		"unknown key of istio":      {`istio: {hub: x}`, "'hub'"},
		"dashboard without labels":  {`dashboards: {labels: null}`, "'labels'"},
		"non-string label": {
			`dashboards: {labels: {grafana_dashboard: 1}}`, "/dashboards/labels/grafana_dashboard",
		},
		"no waypoint":          {`waypoints: []`, "/waypoints"},
		"no name":              {`waypoints: [{namespace: a}]`, "'name'"},
		"invalid Service name": {`waypoints: [{name: 1st}]`, "/waypoints/0/name"},
		"unknown value of for": {`defaults: {for: services}`, "/defaults/for"},
		"non-string env value": {`defaults: {proxyMetadata: {A: 1}}`, "/defaults/proxyMetadata/A"},
		"metadata overrides the identity": {
			`defaults: {proxyMetadata: {TRUST_DOMAIN: x}}`, "/defaults/proxyMetadata/TRUST_DOMAIN",
		},
		"env overrides the identity": {`defaults: {env: [{name: POD_NAME, value: x}]}`, "/defaults/env/0/name"},
		"drain in metadata": {
			`defaults: {proxyMetadata: {EXIT_ON_ZERO_ACTIVE_CONNECTIONS: "true"}}`,
			"/defaults/proxyMetadata/EXIT_ON_ZERO_ACTIVE_CONNECTIONS",
		},
		"discoveryAddress twice": {
			`defaults: {proxyConfig: {discoveryAddress: "a:1"}}`, "/defaults/proxyConfig/discoveryAddress",
		},
		"role labels": {
			`defaults: {podLabels: {sidecar.istio.io/inject: "true"}}`, "/defaults/podLabels/sidecar.istio.io~1inject",
		},
		"address without port": {`istio: {caAddress: istiod}`, "/istio/caAddress"},
		"invalid digest":       {`defaults: {image: {digest: abc}}`, "/defaults/image/digest"},
		"maxUnavailable too large": {
			`defaults: {rollingUpdate: {maxUnavailable: "101%"}}`, "/defaults/rollingUpdate/maxUnavailable",
		},
		"invalid quantity": {
			`defaults: {resources: {limits: {memory: 1 GB}}}`, "/defaults/resources/limits/memory",
		},
		"HPA to zero": {`defaults: {hpa: {minReplicas: 0}}`, "/defaults/hpa/minReplicas"},
		"names twice": {`waypoints: [{name: a}, {name: a}]`, "shop/a is listed twice"},
		"account created twice": {
			`waypoints: [{name: a}, {name: b, serviceAccount: a}]`, "both create service account shop/a",
		},
		"serves its own account": {
			`waypoints: [{name: a, for: all, servesServiceAccount: a}]`, "runs as the account it serves",
		},
		"serves an account's Services": {`waypoints: [{name: a, servesServiceAccount: b}]`, "set for: workload"},
		"killed while it drains": {
			`defaults: {drain: {terminationDrainSeconds: 30}}`,
			"is killed after drain.terminationGracePeriodSeconds, 30 s",
		},
		"grace period shorter than the minimum drain": {
			`defaults: {drain: {exitOnZeroActiveConnections: true, minimumDrainSeconds: 40}}`, "drains for 40 s",
		},
		"HPA minimum above maximum": {`defaults: {hpa: {enabled: true, minReplicas: 9}}`, "hpa.minReplicas 9 above"},
		"PDB with both limits": {
			`defaults: {pdb: {enabled: true, minAvailable: 1, maxUnavailable: 1}}`, "set only one",
		},
		"PDB that blocks nodes": {
			`defaults: {replicas: 2, pdb: {enabled: true, minAvailable: 2}}`, "this would block node drains",
		},
		"PDB percentage with one pod": {
			`defaults: {pdb: {enabled: true, minAvailable: 50%}}`, "this would block node drains",
		},
		"PDB that rounds up to all": {
			`defaults: {replicas: 3, pdb: {enabled: true, minAvailable: 67%}}`, "this would block node drains",
		},
		"PDB that allows no eviction": {
			`defaults: {replicas: 3, pdb: {enabled: true, maxUnavailable: 0}}`, "pdb.maxUnavailable 0",
		},
		"PDB with maxUnavailable 0%": {
			`defaults: {replicas: 3, pdb: {enabled: true, maxUnavailable: 0%}}`, "pdb.maxUnavailable 0%",
		},
		"no pod can be replaced": {`defaults: {rollingUpdate: {maxSurge: 0}}`, "no pod could ever be replaced"},
		"request above the limit": {
			`defaults: {resources: {requests: {memory: 2Gi}}}`, "resources.requests.memory 2Gi above",
		},
		"CPU request above the limit": {
			`defaults: {resources: {requests: {cpu: 1500m}, limits: {cpu: 1}}}`, "resources.requests.cpu 1500m above",
		},
		"Localhost profile without a file": {
			`defaults: {seccompProfile: {type: Localhost}}`, "set localhostProfile if and only if",
		},
		"profile file without type Localhost": {
			`defaults: {seccompProfile: {localhostProfile: a}}`, "set localhostProfile if and only if",
		},
		"no name server": {`defaults: {dnsPolicy: None}`, "no dnsConfig.nameservers"},
		"two IP families with a single stack": {
			`defaults: {ipFamilyPolicy: SingleStack, ipFamilies: [IPv4, IPv6]}`, "two ipFamilies",
		},
		"invalid IP family":         {`defaults: {ipFamilies: [IPv5]}`, "/defaults/ipFamilies/0"},
		"mount of a missing volume": {`defaults: {volumeMounts: [{name: a, mountPath: /a}]}`, "mounts the volume a"},
		"duplicate mount path": {
			`defaults: {volumeMounts: [{name: istio-data, mountPath: /etc/istio/pod}]}`,
			"two volumeMounts at /etc/istio/pod",
		},
		"volume twice": {
			`defaults: {volumes: [{name: a, emptyDir: {}}, {name: a, emptyDir: {}}]}`, "the volume a twice",
		},
		"volume without a source": {`defaults: {volumes: [{name: a}]}`, "/defaults/volumes/0"},
		"container twice": {
			`defaults: {additionalContainers: [{name: istio-proxy, image: a}]}`, "two containers istio-proxy",
		},
		"container without an image": {`defaults: {initContainers: [{name: a}]}`, "/defaults/initContainers/0"},
		"label that is too long": {
			`defaults: {podLabels: {a: "0123456789012345678901234567890123456789012345678901234567890123"}}`,
			"/defaults/podLabels/a",
		},
		"label with a space":        {`defaults: {deploymentLabels: {a: "b c"}}`, "/defaults/deploymentLabels/a"},
		"annotation without a name": {`defaults: {podAnnotations: {"a b": c}}`, "'a b' does not match"},
		"toleration with Exists and a value": {
			`defaults: {tolerations: [{operator: Exists, value: a}]}`, "operator Exists and a value",
		},
		"tolerationSeconds without NoExecute": {
			`defaults: {tolerations: [{key: a, tolerationSeconds: 3}]}`, "requires effect NoExecute",
		},
		"incomplete spread constraint": {
			`defaults: {topologySpreadConstraints: [{maxSkew: 1}]}`, "/defaults/topologySpreadConstraints/0",
		},
		"hook with two handlers": {
			`defaults: {lifecycle: {preStop: {sleep: {seconds: 1}, exec: {command: [a]}}}}`,
			"/defaults/lifecycle/preStop",
		},
		"env with two sources": {
			`defaults: {env: [{name: A, value: b, valueFrom: {fieldRef: {fieldPath: a}}}]}`, "/defaults/env/0",
		},
		"env twice": {
			`defaults: {env: [{name: A, value: "1"}, {name: A, value: "2"}]}`, "env A twice",
		},
	} {
		t.Run(name, func(t *testing.T) {
			r, err := Render(t.Context(), charts.WaypointChartFS(), releaseName, releaseNamespace, tc.values)
			if err == nil {
				t.Fatalf("rendering succeeded, want an error; manifests:\n%s", strings.Join(r.Manifests, "\n"))
			}
			if !strings.Contains(err.Error(), tc.want) {
				t.Errorf("rendering error = %v, want it to contain %q", err, tc.want)
			}
		})
	}
}

// TestDecodeRejectsInvalidManifests verifies that Decode is strict, because the
// other tests rely on it to detect misspelled fields.
func TestDecodeRejectsInvalidManifests(t *testing.T) {
	r, _ := mustRender(t, "")
	for _, change := range [][2]string{
		{"periodSeconds: 15", "periodSecond: 15"},
		{"type: ClusterIP", "type: ClusterIP\n  type: ClusterIP"},
		{"gatewayClassName:", "gatewayClass:"},
		{"kind: ServiceAccount", "kind: Secret"},
		{"containerPort: 15020", `containerPort: "15020"`},
	} {
		all := strings.Join(r.Manifests, "\n---\n")
		changed := strings.Replace(all, change[0], change[1], 1)
		if changed == all {
			t.Fatalf("the manifests do not contain %q", change[0])
		}
		if _, err := Decode(strings.Split(changed, "\n---\n")); err == nil {
			t.Errorf("Decode() with %q succeeded, want an error", change[1])
		}
	}
}

// TestSchemaIsStrict checks the Helm chart's values.schema.json. Every object
// in the schema must reject unknown keys. Every key under "defaults" must also
// be allowed in an entry of the "waypoints" list.
func TestSchemaIsStrict(t *testing.T) {
	raw, err := fs.ReadFile(charts.WaypointChartFS(), "values.schema.json")
	testutil.NoError(t, err)
	var schema map[string]any
	testutil.NoError(t, json.Unmarshal(raw, &schema))
	var walk func(path string, v any)
	walk = func(path string, v any) {
		switch v := v.(type) {
		case map[string]any:
			// A map with user-defined keys lists properties only to forbid
			// them.
			properties, _ := v["properties"].(map[string]any)
			for key, value := range properties {
				if value != false && v["additionalProperties"] != false {
					t.Errorf("schema %s has %s and accepts unknown keys, want additionalProperties: false", path, key)
				}
			}
			for k, x := range v {
				walk(path+"/"+k, x)
			}
		case []any:
			for _, x := range v {
				walk(path+"/*", x)
			}
		}
	}
	walk("", schema)
	properties := schema["properties"].(map[string]any)
	keys := func(v any) map[string]any { return v.(map[string]any)["properties"].(map[string]any) }
	waypoint := keys(properties["waypoints"].(map[string]any)["items"])
	for _, k := range slices.Sorted(maps.Keys(keys(properties["defaults"]))) {
		if _, ok := waypoint[k]; !ok {
			t.Errorf("defaults.%s cannot be set on a waypoint", k)
		}
	}
}
