//go:build unix

package conformance

import (
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/internal/kube/installation"
	"github.com/gowaypoint/gowaypoint/internal/kube/kubectl"
	"github.com/gowaypoint/gowaypoint/internal/kube/kubectl/kubectltest"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func TestReadPoliciesWithoutClusterWideAccess(t *testing.T) {
	const empty = `{"apiVersion": "v1", "kind": "List", "items": []}`
	kubectl := kubectltest.Fake(t, map[string]string{
		"shop -o json":        empty,
		"-n readable -o json": rulePolicy("all, namespace: readable", ""),
	})
	for root, want := range map[string]string{"readable": "shop", "forbidden": ""} {
		c := KubeCluster{Kubectl: kubectl, istio: &installation.Istio{}}
		c.istio.RootNamespace = root
		set, _, unreadable, err := c.ReadPolicies(t.Context(), "shop")
		testutil.NoError(t, err)
		hasPolicy := set.Policy(root, "all") != nil
		if unreadable.Reason == "" || unreadable.ExceptNamespace != want || hasPolicy != (want != "") {
			t.Errorf("%s root namespace: got %+v, and its policy was read: %t", root, unreadable, hasPolicy)
		}
	}
}

func TestReadPoliciesOfSharedWaypoint(t *testing.T) {
	const empty = `{"apiVersion": "v1", "kind": "List", "items": []}`
	script := `case "$*" in
*authorizationpolicies*"-n shop -o json") echo '` + rulePolicy("own, namespace: shop", "") + `' ;;
*--all-namespaces* | *"get namespaces"*) echo 'Error from server (Forbidden): cannot list resource "this"' >&2; exit 1 ;;
*) echo '` + empty + `' ;;
esac`
	c := KubeCluster{Kubectl: kubectltest.Script(t, script), UserNamespace: "shop", istio: &installation.Istio{}}
	c.istio.RootNamespace = "istio-system"
	set, _, unreadable, err := c.ReadPolicies(t.Context(), "infra")
	testutil.NoError(t, err)
	if set.Policy("shop", "own") == nil || unreadable.ExceptNamespace != "shop" {
		t.Errorf("got %d policies and %+v, want the policy of shop and certain results for it", len(set.Policies), unreadable)
	}
}

func TestReadPoliciesFindsSettingsOfWaypoint(t *testing.T) {
	const (
		gateway = `{"apiVersion": "gateway.networking.k8s.io/v1", "kind": "Gateway", "metadata": {"name": "shared", "namespace": "infra"},
"spec": {"gatewayClassName": "istio-waypoint", "listeners": [{"name": "mesh", "port": 15008, "protocol": "HBONE"}]}}`
		// istiod writes what a ProxyConfig sets into the pod.
		pods = `{"items": [{"apiVersion": "v1", "kind": "Pod", "status": {"phase": "Running"},
"metadata": {"name": "shared-1", "namespace": "infra", "labels": {"gateway.networking.k8s.io/gateway-name": "shared"}},
"spec": {"containers": [{"name": "istio-proxy", "image": "a/gowaypoint:1",
"env": [{"name": "GOWAYPOINT_KEEP_ESCAPED_SLASHES", "value": "shop/npm"}]}]}}]}`
	)
	script := `case "$*" in
*gateways*) echo '` + gateway + `' ;;
*"pods -n infra"*) echo '` + pods + `' ;;
*) echo '{"apiVersion": "v1", "kind": "List", "items": []}' ;;
esac`
	for _, own := range []string{"infra", "shop"} {
		c := KubeCluster{Kubectl: kubectltest.Script(t, script), UserNamespace: own, istio: &installation.Istio{}}
		set, _, _, err := c.ReadPolicies(t.Context(), "infra")
		testutil.NoError(t, err)
		runtime := set.WaypointRuntime(manifest.GatewayObject("infra", "shared"))
		if got := fmt.Sprint(runtime.KeepEscapedSlashes); got != "[shop/npm]" {
			t.Errorf("for namespace %s, the waypoint lists %s, want [shop/npm]", own, got)
		}
	}
}

func TestPendingPodIsNoReplica(t *testing.T) {
	const pods = `{"items": [{"metadata": {"name": "stuck"}, "status": {"phase": "Pending"}},
{"metadata": {"name": "serving"}, "status": {"phase": "Running"}}]}`
	c := KubeCluster{Kubectl: kubectltest.Script(t, "echo '"+pods+"'")}
	if got := c.ReplicaDumps(t.Context(), "shop", "waypoint"); len(got) != 1 || got[0].Name != "serving" {
		t.Errorf("got the replicas %+v, want only serving", got)
	}
}

func TestPodsOfClusterDecideEnforcement(t *testing.T) {
	const enrolled = `"annotations": {"ambient.istio.io/redirection": "enabled"}, `
	for name, test := range map[string]struct {
		metadata, phase string
		want            PolicyStatus
	}{
		"enrolled":          {enrolled, "Running", PolicyAttached},
		"missed by the CNI": {"", "Running", PolicyNotEnforced},
		"starting":          {"", "Pending", PolicyAttached},
		"finished":          {"", "Succeeded", PolicyAttached},
	} {
		pods := fmt.Sprintf(`{"items": [{"apiVersion": "v1", "kind": "Pod", "status": {"phase": %q}, "spec": {"futureField": true},
"metadata": {%s"name": "cart", "namespace": "shop", "labels": {"app": "cart"}}}]}`, test.phase, test.metadata)
		// The Service of the second policy is gone, which must not stop the check.
		objects := ruleMesh + rulePolicy("cart", onCart) + rulePolicy("stale", onService("gone"))
		script := fmt.Sprintf(`case "$*" in
*authorizationpolicies*) echo '%s' ;;
*pods*) echo '%s' ;;
*) echo '{"apiVersion": "v1", "kind": "List", "items": []}' ;;
esac`, objects, pods)
		c := KubeCluster{Kubectl: kubectltest.Script(t, script), istio: &installation.Istio{}}
		set, _, _, err := c.ReadPolicies(t.Context(), "shop")
		testutil.NoError(t, err)
		o := RuleOptions{Options: Options{Gateway: "shop/waypoint"}}
		rules := testutil.Must(CheckRules(t.Context(), set, o, []DumpSource{replicaWith(listenersOf(objects, ""), "envoy")}))
		got := CheckPolicies(set, o, rules)
		if len(got) != 2 || got[0].Status != test.want || got[1].Status != PolicyNotEnforced {
			t.Errorf("%s: got %+v, want the statuses %q and %q", name, got, test.want, PolicyNotEnforced)
		}
	}
}

func TestIdleWorkloadsOfClusterDecideEnforcement(t *testing.T) {
	const (
		forbidden   = `echo 'Error from server (Forbidden): cannot list resource "cronjobs"' >&2; exit 1`
		outsideMesh = `, "istio.io/dataplane-mode": "none"`
	)
	list := func(items ...string) string { return `echo '{"items": [` + strings.Join(items, ",") + `]}'` }
	cronJob := func(app, labels string) string { return cronJobJSON(app, labels, `"futureField": true`) }
	controller := func(apiVersion, kind, fields string) string {
		return fmt.Sprintf(`{"apiVersion": %q, "kind": %q, "metadata": {"name": "report", "namespace": "shop"},
			"spec": {%s "template": {"metadata": {"labels": {"app": "report"}}, "spec": {"futureField": true}}}}`, apiVersion, kind, fields)
	}
	onReport := rulePolicy("report", reportsPods+denyPort)
	for name, test := range map[string]struct {
		resource, policy, listing string
		wantCode                  int
		want                      string
	}{
		"idle CronJob":               {"cronjobs", onReport, list(cronJob("report", "")), 0, "enforced by ztunnel"},
		"no CronJob":                 {"cronjobs", onReport, list(), 2, "matches no pods"},
		"another CronJob":            {"cronjobs", onReport, list(cronJob("backup", "")), 2, "matches no pods"},
		"CronJob outside the mesh":   {"cronjobs", onReport, list(cronJob("report", outsideMesh)), 2, "outside the mesh"},
		"no permission":              {"cronjobs", onReport, forbidden, 2, "permission to list cronjobs.batch"},
		"no need for permission":     {"cronjobs", "", forbidden, 0, "Result: passed\n"},
		"Deployment scaled to zero":  {"deployments", onReport, list(controller("apps/v1", "Deployment", `"replicas": 0,`)), 0, "enforced by ztunnel"},
		"StatefulSet scaled to zero": {"statefulsets", onReport, list(controller("apps/v1", "StatefulSet", `"replicas": 0,`)), 0, "enforced by ztunnel"},
		"DaemonSet without nodes":    {"daemonsets", onReport, list(controller("apps/v1", "DaemonSet", "")), 0, "enforced by ztunnel"},
		"finished Job":               {"jobs", onReport, list(controller("batch/v1", "Job", "")), 0, "enforced by ztunnel"},
		"CronJob with a Service's labels": {
			"cronjobs", onReport, list(cronJob("report", ""), cronJob("cart", outsideMesh)), 0, "enforced by ztunnel",
		},
	} {
		objects := ruleMesh + rulePolicy("cart", onCart) + test.policy
		script := fmt.Sprintf(`case "$*" in
*authorizationpolicies*) echo '%s' ;;
*" %s."*) %s ;;
*) echo '{"apiVersion": "v1", "kind": "List", "items": []}' ;;
esac`, objects, test.resource, test.listing)
		c := KubeCluster{Kubectl: kubectltest.Script(t, script), istio: &installation.Istio{}}
		set, _, unreadable, err := c.ReadPolicies(t.Context(), "shop")
		testutil.NoError(t, err)
		o := RuleOptions{Options: Options{Gateway: "shop/waypoint"}, Unreadable: unreadable}
		rules := testutil.Must(CheckRules(t.Context(), set, o, []DumpSource{replicaWith(listenersOf(objects, ""), "envoy")}))
		report := NewReport(Findings{Plan: &TestRequestPlan{}, Rules: rules, Policies: CheckPolicies(set, o, rules)})
		code, text := report.ExitCode(true), textOf(t, report)
		if code != test.wantCode || !strings.Contains(text, test.want) {
			t.Errorf("%s: the exit code with --strict is %d, want %d and %q:\n%s", name, code, test.wantCode, test.want, text)
		}
	}
}

func TestReadsOfCluster(t *testing.T) {
	ctx := t.Context()
	c := KubeCluster{Kubectl: kubectltest.Script(t, `case "$*" in
"get gateways"*"-n shop "*) echo edge waypoint ;;
"get serviceaccounts"*"-n shop") printf 'shop/cart\nshop/web\n' ;;
"get deployment waypoint -n shop "*) printf own ;;
"get configmap istio-ca-root-cert -n shop "*) echo '{"data": {"root-cert.pem": "PEM"}}' ;;
"create token cart -n shop --audience istio-ca") echo token ;;
"port-forward -n shop "*"pod/w :15008") echo 'Forwarding from 127.0.0.1:1 -> 15008'; exec sleep 60 ;;
*) echo 'Error from server (Forbidden): cannot get resource "this"' >&2; exit 1 ;;
esac`)}
	defer c.Close()
	for want, read := range map[string]func(namespace string) (any, error){
		"exists":               func(n string) (any, error) { return "exists", c.CheckGateway(ctx, n, "waypoint") },
		"[shop/cart shop/web]": func(n string) (any, error) { return c.ServiceAccounts(ctx, n) },
		"ns/shop/sa/own":       func(n string) (any, error) { return c.WaypointIdentity(ctx, n, "waypoint") },
		"PEM":                  func(n string) (any, error) { return c.RootCerts(ctx, n) },
		"token":                func(n string) (any, error) { return c.CreateToken(ctx, n, "cart") },
		"127.0.0.1:1":          func(n string) (any, error) { return c.ForwardPort(ctx, n, "pod/w", hbonePort) },
	} {
		if got, err := read("shop"); err != nil || fmt.Sprintf("%s", got) != want {
			t.Errorf("got %s and %v, want %s", got, err, want)
		}
		if _, err := read("forbidden"); !kubectl.IsForbidden(err) {
			t.Errorf("instead of %s, another namespace gives %v, want the missing permission", want, err)
		}
	}
	if err := c.CheckGateway(ctx, "shop", "typo"); !strings.Contains(fmt.Sprint(err), "edge, waypoint") {
		t.Errorf("got %v, want an error that names the existing Gateways", err)
	}
}

func TestReadPoliciesWithoutOnePermission(t *testing.T) {
	for _, test := range []struct {
		forbidden      string // a pattern for the arguments
		meshErr        error
		fails          bool
		note           string
		unreadableKind string
	}{
		{forbidden: "nothing"},
		{forbidden: "*authorizationpolicies*", fails: true},
		{forbidden: `"get services "*`, fails: true},
		{forbidden: `"get namespace"*`, fails: true},
		{forbidden: `"get namespaces"*`},
		{forbidden: `"get services --all"*`, note: "services can be read only in namespace shop,"},
		{forbidden: "*envoyfilters*", unreadableKind: "EnvoyFilter"},
		{forbidden: "*requestauth*--all* | *requestauth*istio-system*", note: "requestauthentications", unreadableKind: kindAuthentication},
		{forbidden: "*pods*", note: "assuming that the pods"},
		{forbidden: "nothing", meshErr: errors.New("forbidden"), note: "assuming the root namespace", unreadableKind: "ConfigMap"},
	} {
		c := KubeCluster{istio: &installation.Istio{TrustDomain: "corp.example", MeshErr: test.meshErr}}
		c.istio.RootNamespace = "istio-system"
		if test.meshErr == nil {
			c.istio.MeshConfigMap = []byte("trustDomain: corp.example")
		}
		c.Kubectl = kubectltest.Script(t, `case "$*" in
`+test.forbidden+`) echo 'Error from server (Forbidden): cannot list resource "this"' >&2; exit 1 ;;
"get namespace"*) echo '{"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "shop"}}' ;;
*) echo '{"apiVersion": "v1", "kind": "List", "items": []}' ;;
esac`)
		set, notes, unreadable, err := c.ReadPolicies(t.Context(), "shop")
		if (err != nil) != test.fails {
			t.Errorf("%+v: got the error %v", test, err)
		}
		if err != nil {
			continue
		}
		if got := strings.Join(notes, "; "); !strings.Contains(got, test.note) || (got == "") != (test.note == "") {
			t.Errorf("%+v: got the notes %q", test, got)
		}
		if (unreadable.Reason != "") != (test.meshErr != nil) {
			t.Errorf("%+v: got %+v", test, unreadable)
		}
		if !set.HasNamespace("shop") || set.MeshConfig.GetTrustDomain() != "corp.example" {
			t.Errorf("%+v: the input lacks the Namespace or the trust domain", test)
		}
		for _, kind := range []string{"Service", "EnvoyFilter", kindAuthentication, "ConfigMap"} {
			if got := set.IsAnyUnreadable(kind); got != (kind == test.unreadableKind) {
				t.Errorf("%+v: the kind %s is unreadable: %t", test, kind, got)
			}
		}
		if set.HasAllAuthentications != (test.unreadableKind != kindAuthentication) {
			t.Errorf("%+v: the input has all RequestAuthentications: %t", test, set.HasAllAuthentications)
		}
		if !set.IsComplete("Service", "shop") || set.IsComplete("Workload", "shop") == strings.Contains(test.note, "pods") {
			t.Errorf("%+v: the input is wrong about whether it has all Services and pods", test)
		}
	}
}

func TestSourcesOfDumps(t *testing.T) {
	intended := ruleMesh + rulePolicy("nothing", onCart)
	admin := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/server_info" {
			fmt.Fprint(w, `{"node": {"user_agent_name": "envoy"}}`)
			return
		}
		fmt.Fprint(w, listenersOf(intended, ""))
	}))
	defer admin.Close()
	address := admin.Listener.Addr().String()
	file := t.TempDir() + "/dump.json"
	testutil.WriteFile(t, file, listenersOf(intended, ""))
	replicas := func(pods string) []DumpSource {
		c := KubeCluster{Kubectl: kubectltest.Script(t, `case "$1" in
get) echo '{"items": [`+pods+`]}' ;;
port-forward) echo 'Forwarding from `+address+` -> 15000'; exec sleep 60 ;;
esac`)}
		return c.ReplicaDumps(t.Context(), "shop", "waypoint")
	}
	for name, test := range map[string]struct {
		dumps     []DumpSource
		want      portWant
		userAgent string
	}{
		"file":         {[]DumpSource{FileDump(file, nil)}, proved(), ""},
		"missing file": {[]DumpSource{FileDump(file+"x", nil)}, unchecked("no such file"), ""},
		"admin port":   {[]DumpSource{AdminDump(address)}, proved(), "envoy"},
		"pod":          {replicas(`{"metadata": {"name": "w"}, "status": {"phase": "Running"}}`), proved(), "envoy"},
		"old pod":      {replicas(`{"metadata": {"name": "w", "deletionTimestamp": "2020-01-01T00:00:00Z"}}`), unchecked("no pods"), ""},
		"none":         {nil, unchecked("--admin"), ""},
	} {
		t.Run(name, func(t *testing.T) {
			o := RuleOptions{Options: Options{Gateway: "shop/waypoint"}}
			got := testutil.Must(CheckRules(t.Context(), readRuleSet(intended), o, test.dumps))
			test.want.check(t, &got[0])
			for _, source := range test.dumps {
				if got := readUserAgent(t.Context(), source); got != test.userAgent {
					t.Errorf("the user agent is %q, want %q", got, test.userAgent)
				}
				if isLive := test.userAgent != ""; source.Live != isLive || source.IsPod != (name == "pod") {
					t.Errorf("the source is live: %t, and a pod: %t", source.Live, source.IsPod)
				}
			}
		})
	}
}
