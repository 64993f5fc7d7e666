package preflight

import (
	"maps"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/kube/kubectl/kubectltest"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// httpDumpJSON returns the dump of a waypoint for the service cart. metadata has
// members of the node's metadata. Each filter is a message name without its
// common prefix, a space, and the message's fields.
func httpDumpJSON(metadata string, filters ...string) string {
	list := ""
	for _, f := range append(filters, `router.v3.Router "dynamic_stats": true`) {
		name, fields, _ := strings.Cut(f, " ")
		list += `,{"name": "` + name + `", "typed_config": {"@type": "type.googleapis.com/` + httpFilters + name + `",` +
			fields + `}}`
	}
	return `{"configs": [{"@type": "type.googleapis.com/envoy.admin.v3.BootstrapConfigDump",
 "bootstrap": {"node": {"metadata": {` + metadata + `}}}},
 {"@type": "type.googleapis.com/envoy.admin.v3.ListenersConfigDump",
 "dynamic_listeners": [{"active_state": {"listener": {"name": "main_internal", "internal_listener": {},
 "filter_chains": [{"name": "inbound-vip|80|http|cart", "filters": [{"name": "http", "typed_config": {
 "@type": "type.googleapis.com/` + networkFilters + `http_connection_manager.v3.HttpConnectionManager",
 "stat_prefix": "http", "route_config": {}, "http_filters": [` + list[1:] + `]}}]}]}}}]}]}`
}

const (
	luaFilter       = `lua.v3.Lua "default_source_code": {"inline_string": "function envoy_on_request(h) end"}`
	unsupported     = `health_check.v3.HealthCheck "pass_through_mode": false`
	redactedUsers   = `basic_auth.v3.BasicAuth "users": {"inline_string": "[redacted]"}`
	releasedVersion = `"ISTIO_VERSION": "1.27.9"`
	pinnedVersion   = releasedVersion + `, "PROXY_CONFIG": {"proxyMetadata": {"ISTIO_META_ISTIO_VERSION": "1.27.9"}}`
)

func TestOutcomes(t *testing.T) {
	for _, c := range []struct {
		name, dump string
		want       Counts
		text       string
	}{
		{"ordinary", httpDumpJSON(releasedVersion), Counts{Unchanged: 1}, "not checked: EnvoyFilters"},
		{"patched", httpDumpJSON(releasedVersion, luaFilter), Counts{Differ: 1}, `"ISTIO_META_ISTIO_VERSION":"1.27.9"`},
		{"patched and pinned", httpDumpJSON(pinnedVersion, luaFilter), Counts{Unchanged: 1}, "a dump cannot show"},
		{
			"note", httpDumpJSON("", `jwt_authn.v3.JwtAuthentication "providers": {"a": {"local_jwks": {"inline_string": "{}"}}}`),
			Counts{Differ: 1}, "all tokens will be rejected",
		},
		{"redacted users", httpDumpJSON("", redactedUsers), Counts{NotChecked: 1}, "not checked: a secret is redacted"},
		{
			"redacted bytes", httpDumpJSON("", `basic_auth.v3.BasicAuth "users": {"inline_bytes": "W3JlZGFjdGVkXQ=="}`),
			Counts{NotChecked: 1}, "1 not fully checked",
		},
		{
			"redacted keys", httpDumpJSON("", `api_key_auth.v3.ApiKeyAuth "key_sources": [{"header": "key"}], "credentials":
 [{"key": "[redacted]", "client": "[redacted]"}, {"key": "[redacted]", "client": "[redacted]"}]`),
			Counts{NotChecked: 1}, "redacted",
		},
		{"redacted and unsupported", httpDumpJSON("", redactedUsers, unsupported), Counts{FailClosed: 1}, "HealthCheck"},
		{
			"plugin that the agent has downloaded", httpDumpJSON("", `wasm.v3.Wasm "config": {"vm_config":
 {"runtime": "envoy.wasm.runtime.v8", "code": {"local": {"filename": "/var/lib/istio/data/a/b.wasm"}}}}`),
			Counts{NotChecked: 1}, "Wasm module",
		},
		{
			"ipBlocks of an older release", httpDumpJSON("", `rbac.v3.RBAC "rules": {"policies": {"a": {"permissions":
 [{"any": true}], "principals": [{"direct_remote_ip": {"address_prefix": "10.0.0.0", "prefix_len": 8}}]}}}`),
			Counts{Differ: 1}, "ipBlocks",
		},
		{
			"ProxyConfig", httpDumpJSON(`"PROXY_CONFIG": {"statsdUdpAddress": "statsd:9125", "statNameLength": 100}`),
			Counts{Differ: 1}, "ProxyConfig.statsdUdpAddress",
		},
	} {
		r := checkDump(t, c.dump)
		if got := r.Counts(); got != c.want || !strings.Contains(r.Text(), c.text) {
			t.Errorf("%s: got %+v, want %+v and the text %q:\n%s", c.name, got, c.want, c.text, r.Text())
		}
	}
}

func TestCheckCluster(t *testing.T) {
	const (
		gateways = `{"items":[{"metadata":{"name":"ingress","namespace":"shop"},"spec":{"gatewayClassName":"istio"}},
{"metadata":{"name":"waypoint","namespace":"shop"},"spec":{"gatewayClassName":"istio-waypoint"}}]}`
		pods        = "gateway.networking.k8s.io/gateway-name=waypoint"
		dump        = "config_dump?include_eds"
		shopFilters = "envoyfilters.networking.istio.io -n shop"
		rootFilters = "envoyfilters.networking.istio.io -n root"
		none        = `{"items":[]}`
	)
	filter := func(expression string) string {
		return `{"items":[{"metadata":{"name":"auth","namespace":"root"},"spec":{"targetRefs":[{"kind":"GatewayClass",
"name":"istio-waypoint"}],"configPatches":[{"match":{"proxy":{"proxyVersion":"` + expression + `"}}}]}}]}`
	}
	withSpec := func(field string) map[string]string {
		const class = `"gatewayClassName":"istio-waypoint"`
		return map[string]string{"--all-namespaces": strings.Replace(gateways, class, class+","+field, 1)}
	}
	const shell = `{"exec":{"command":["/bin/sh","-c","sleep 15"]}}`
	withProxy := func(field string) map[string]string {
		return map[string]string{pods: `{"items":[{"metadata":{"name":"w-0"},"spec":{"containers":[{"name":"istio-proxy",` +
			field + `}]},"status":{"conditions":[{"type":"Ready","status":"True"}]}}]}`}
	}
	overlay := func(container string) string {
		return `{"metadata":{"name":"options","namespace":"shop"},"data":{"deployment":"spec: {template: {spec: {containers: [` +
			container + `]}}}"}}`
	}
	withParameters := func(container string) map[string]string {
		changes := withSpec(`"infrastructure":{"parametersRef":{"name":"options"}}`)
		changes["configmap options -n shop"] = overlay(container)
		return changes
	}
	healthy := map[string]string{
		"--all-namespaces":                gateways,
		pods:                              `{"items":[{"metadata":{"name":"w-0"},"status":{"conditions":[{"type":"Ready","status":"True"}]}}]}`,
		dump:                              httpDumpJSON(releasedVersion, luaFilter),
		shopFilters:                       none,
		rootFilters:                       none,
		"configmap istio -n istio-system": `{"data":{"mesh":"rootNamespace: root"}}`,
	}
	for _, c := range []struct {
		name    string
		changes map[string]string
		want    Verdict
		text    string
	}{
		{"ordinary", nil, CanSwitch, "annotate gateway.gateway.networking.k8s.io waypoint -n shop sidecar.istio.io/proxyImage=a/b\n"},
		{"filter for all versions", map[string]string{rootFilters: filter("^1")}, CanSwitch, "1 unchanged"},
		{"filter that disappears", map[string]string{rootFilters: filter("^1.27")}, CannotSwitch, "ISTIO_META_ISTIO_VERSION"},
		{"filter that appears", map[string]string{rootFilters: filter("^1.32")}, CannotSwitch, "would start to apply"},
		{
			"pinned version", map[string]string{rootFilters: filter("^1.27"), dump: httpDumpJSON(pinnedVersion, luaFilter)},
			CanSwitch, "1 unchanged",
		},
		{"unreadable filters", map[string]string{rootFilters: "?"}, CannotSwitch, "disappears if"},
		{
			"unreadable filters that add nothing visible",
			map[string]string{rootFilters: "?", dump: httpDumpJSON(releasedVersion)}, NotChecked, "could not be read",
		},
		{
			"unreadable filters with a pinned version",
			map[string]string{rootFilters: "?", dump: httpDumpJSON(pinnedVersion)}, CanSwitch, "proxyImage=a/b",
		},
		{
			"infrastructure annotations", withSpec(`"infrastructure":{"annotations":{"a":"b"}}`), CanSwitch,
			"annotate gateway.gateway.networking.k8s.io waypoint -n shop sidecar.istio.io/proxyImage=a/b\n",
		},
		{"preStop hook in a shell", withProxy(`"lifecycle":{"preStop":` + shell + `}`), CanSwitch, "use preStop.sleep"},
		{"preStop hook that sleeps", withProxy(`"lifecycle":{"preStop":{"sleep":{"seconds":5}}}`), CanSwitch, "1 unchanged"},
		{
			"hook that runs the agent",
			withProxy(`"lifecycle":{"postStart":{"exec":{"command":["/usr/local/bin/pilot-agent","wait"]}}}`), CanSwitch,
			"1 unchanged",
		},
		{"postStart hook", withProxy(`"lifecycle":{"postStart":` + shell + `}`), CannotSwitch, "blocks the switch: the pod's postStart hook runs /bin/sh"},
		{"startup probe", withProxy(`"startupProbe":` + shell), CannotSwitch, "blocks the switch: the pod's startupProbe"},
		{"liveness probe", withProxy(`"livenessProbe":` + shell), CannotSwitch, "blocks the switch: the pod's livenessProbe"},
		{"readiness probe", withProxy(`"readinessProbe":` + shell), CannotSwitch, "blocks the switch: the pod's readinessProbe"},
		{"command", withProxy(`"command":["bash"]`), CannotSwitch, "blocks the switch: the pod's command runs bash"},
		{"image in the parameters", withParameters("{name: istio-proxy, image: a/envoy}"), CannotSwitch, "ConfigMap shop/options"},
		{"image of another container", withParameters("{name: logs, image: a/logs}"), CanSwitch, "1 unchanged"},
		{
			"image in the defaults of the class",
			map[string]string{"gateway.istio.io/defaults-for-class=istio-waypoint": `{"items":[` + overlay("{name: istio-proxy, image: a/envoy}") + `]}`},
			CannotSwitch, "a ConfigMap sets it",
		},
		{
			"keys that gowaypoint cannot use",
			map[string]string{dump: httpDumpJSON(releasedVersion, `jwt_authn.v3.JwtAuthentication "providers": {"a": {"local_jwks": {"inline_string": "{}"}}}`)},
			CannotSwitch, "blocks the switch: http_filters[0]",
		},
		{"one address", withSpec(`"addresses":[{"value":"10.0.0.1"}]`), CanSwitch, "annotate gateway"},
		{"two addresses", withSpec(`"addresses":[{"value":"10.0.0.1"},{"value":"::1"}]`), CanSwitch, "does not manage"},
		{"unsupported filter", map[string]string{dump: httpDumpJSON("", unsupported)}, CannotSwitch, "1 failing closed"},
		{"no pod", map[string]string{pods: none}, NotChecked, "no ready pod"},
		{"empty dump", map[string]string{dump: ""}, NotChecked, "pod w-0 is empty"},
	} {
		outputs := maps.Clone(healthy)
		maps.Copy(outputs, c.changes)
		strict := c.want == CannotSwitch
		r, err := CheckCluster(t.Context(), ClusterOptions{Kubectl: kubectltest.Fake(t, outputs), Image: "a/b", Strict: strict})
		testutil.NoError(t, err)
		if !r.Has(c.want) || !strings.Contains(r.Text(), c.text) {
			t.Errorf("%s: want the verdict %s and the text %q, got:\n%s", c.name, c.want, c.text, r.Text())
		} else if len(r.Waypoints) != 1 {
			t.Errorf("%s: got %d waypoints, want 1", c.name, len(r.Waypoints))
		}
	}
	k := kubectltest.Fake(t, map[string]string{"--namespace=shop": gateways})
	_, err := CheckCluster(t.Context(), ClusterOptions{Kubectl: k, Namespace: "shop", Gateway: "ingress"})
	if err == nil || !strings.Contains(err.Error(), "existing waypoints: waypoint") {
		t.Errorf("checking a Gateway that is not a waypoint: got error %v, want one that lists the waypoints", err)
	}
}

func TestKnownFailuresBlock(t *testing.T) {
	script := func(body string) string {
		return httpDumpJSON(pinnedVersion, `lua.v3.Lua "default_source_code": {"inline_string": "function envoy_on_request(h) `+body+` end"}`)
	}
	metadata := func(member string) string { return httpDumpJSON(`"PROXY_CONFIG": {"proxyMetadata": {` + member + `}}`) }
	ciphers := func(list string) string {
		return strings.TrimSuffix(httpDumpJSON(""), "]}") + `, {"@type": "type.googleapis.com/envoy.admin.v3.ClustersConfigDump",
 "dynamic_active_clusters": [{"cluster": {"name": "inbound-vip|80|http|cart", "transport_socket": {"name": "tls",
 "typed_config": {"@type": "type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.UpstreamTlsContext",
 "common_tls_context": {"tls_params": {"cipher_suites": [` + list + `]}}}}}}]}]}`
	}
	for _, c := range []struct{ name, dump, want string }{
		{"only a cipher rule", ciphers(`"HIGH"`), "blocks"},
		{"cipher rule and suite", ciphers(`"HIGH", "AES128-SHA"`), "differs"},
		{"only a cipher suite", ciphers(`"AES128-SHA"`), "unchanged"},
		{"file access", script("io.open('a')"), "blocks"},
		{"missing module", script("require('ffi')"), "blocks"},
		{"failure after many warnings", script(strings.Repeat(`h:setHttp1ReasonPhrase('a')\n`, 30) + "os.execute('a')"), "blocks"},
		{"preloaded module", script("package.preload.m = function() end require('m')"), "differs"},
		{"test for LuaJIT", script("if jit then end"), "differs"},
		{"method without effect", script("h:setUpstreamOverrideHost('a')"), "differs"},
		{"other CA", metadata(`"CA_PROVIDER": "GoogleCA"`), "blocks"},
		{"invalid compliance policy", metadata(`"COMPLIANCE_POLICY": "fips"`), "blocks"},
		{"mTLS metrics port", metadata(`"ENVOY_SECURE_MERGED_METRICS_PORT": "15092"`), "differs"},
		{"roots from MeshConfig", metadata(`"PROXY_CONFIG_XDS_AGENT": "true"`), "differs"},
		{"usual metadata", metadata(`"ISTIO_META_ENABLE_HBONE": "true", "ISTIO_META_DNS_CAPTURE": "true"`), "unchanged"},
	} {
		r, err := Check(testutil.Must(ReadConfigDump(strings.NewReader(c.dump))), nil)
		testutil.NoError(t, err)
		got := "unchanged"
		if r.Obstacle(false) != nil {
			got = "blocks"
		} else if r.Obstacle(true) != nil {
			got = "differs"
		}
		if got != c.want {
			t.Errorf("%s: got %s, want %s:\n%s", c.name, got, c.want, r.Text())
		}
	}
}

func TestDumpOfOtherProxyIsRejected(t *testing.T) {
	withID := func(id string) string {
		return strings.Replace(httpDumpJSON(""), `"node": {`, `"node": {"id": "`+id+`~10.0.0.9~a.b~b.svc.cluster.local", `, 1)
	}
	for dump, rejected := range map[string]bool{
		withID("waypoint"): false,
		withID("router"):   true,
		withID("sidecar"):  true,
		strings.Replace(httpDumpJSON(""), "main_internal", "virtualInbound", 1): true,
	} {
		if _, err := ReadConfigDump(strings.NewReader(dump)); (err != nil) != rejected {
			t.Errorf("got error %v, want one = %v, for %.260s", err, rejected, dump)
		}
	}
}
