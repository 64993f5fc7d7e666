package policyfile_test

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/fstest"
	"time"

	"github.com/gowaypoint/gowaypoint/authz/policyfile"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func refToService(name string) string {
	return `targetRefs: [{kind: Service, group: "", name: ` + name + `}]`
}

func refToGateway(name string) string {
	return `targetRefs: [{kind: Gateway, group: gateway.networking.k8s.io, name: ` + name + `}]`
}

func loginYAML(name, target, audience string) string {
	return "---\n{apiVersion: security.istio.io/v1, kind: RequestAuthentication, metadata: {name: " + name + ", namespace: shop}, " +
		"spec: {" + target + `, jwtRules: [{issuer: i, jwksUri: "https://i.example/k", audiences: [` + audience + "]}]}}\n---\n"
}

// checkLoadError requires no error if want is empty.
func checkLoadError(t *testing.T, name string, err error, want string) {
	t.Helper()
	if (err == nil) != (want == "") || !strings.Contains(fmt.Sprint(err), want) {
		t.Errorf("%s: error = %v, want %q", name, err, want)
	}
}

func TestNeighborIsNoMisspelling(t *testing.T) {
	for target, want := range map[string]string{
		refToService("orders-db"):    "",
		refToService("orders-v2-db"): "",
		refToGateway("waypoint-eu"):  "",
		refToService("order"):        "invalid Options.For",
		refToService("orders2"):      "invalid Options.For",
		refToGateway("waypoints"):    "invalid Options.Waypoint",
	} {
		o := policyfile.Options{For: "Service/shop/orders", Waypoint: "waypoint", Log: discardLogger}
		_, err := o.Parse(policyYAML("shop", "all", "{rules: [{}]}") + allowMethods("shop", "other", target, "GET"))
		checkLoadError(t, target, err, want)
	}
	_, err := policyfile.Options{For: "Service/shop/orders-v1", Log: discardLogger}.Parse(
		policyYAML("shop", "all", "{rules: [{}]}") + allowMethods("shop", "other", refToService("orders"), "GET"))
	checkLoadError(t, "a name with a suffix", err, "invalid Options.For")
}

func TestReloadAppliesDenyAfterSimilarTarget(t *testing.T) {
	dir := t.TempDir()
	write := func(name, text string) {
		testutil.WriteFile(t, filepath.Join(dir, ".new"), text)
		testutil.NoError(t, os.Rename(filepath.Join(dir, ".new"), filepath.Join(dir, name)))
	}
	write("all.yaml", allowMethods("shop", "read", refToGateway("waypoint"), "GET"))
	changed := make(chan error, 1)
	w := testutil.Must(policyfile.Options{
		For:      "Service/shop/orders",
		Waypoint: "waypoint",
		Labels:   map[string]string{"app": "orders"},
		Log:      discardLogger,
		Every:    time.Millisecond,
		Changed:  func(err error) { changed <- err },
	}.Watch(dir))
	defer w.Close()

	write("other.yaml", allowMethods("shop", "other", refToService("order"), "GET")+
		loginYAML("db", "selector: {matchLabels: {app: db}}", "db"))
	testutil.NoError(t, <-changed)
	write("deny.yaml", policyYAML("shop", "admin",
		"{"+refToGateway("waypoint")+", action: DENY, rules: [{to: [{operation: {paths: [/admin]}}]}]}"))
	testutil.NoError(t, <-changed)
	if w.Current().Decide(newGetRequest("/admin")).Allowed {
		t.Error("GET /admin is still allowed")
	}
}

func TestOverlayCannotAddTokens(t *testing.T) {
	orders := refToService("orders")
	const (
		partial  = "only some overlays include the file"
		notBuilt = "kubectl kustomize"
		withFile = "resources: [../base, login.yaml]\n"
	)
	users := policyYAML("shop", "users", "{"+orders+`, rules: [{from: [{source: {requestPrincipals: ["*"]}}]}]}`)
	staging := func(login string) map[string]string {
		return map[string]string{"staging/kustomization.yaml": withFile, "staging/login.yaml": login}
	}
	prod := func(fields string) map[string]string {
		return map[string]string{"prod/kustomization.yaml": "resources: [../base]\n" + fields}
	}
	for _, c := range []struct {
		name, paths string
		files       map[string]string
		want        string
	}{
		{"only a kustomization", "base prod", nil, ""},
		{"all overlays", ".", nil, ""},
		{"another audience", ".", staging(loginYAML("staging", orders, "orders-staging")), partial},
		{"its own overlay", "base staging", staging(loginYAML("staging", orders, "orders-staging")), ""},
		{"at the pod", ".", staging(loginYAML("staging", "selector: {}", "orders-staging")), partial},
		{"the same rule", ".", staging(loginYAML("staging", orders, "orders")), ""},
		{"a neighbor's rule", ".", staging(loginYAML("staging", refToService("users"), "users")), ""},
		{"the same name", ".", staging(loginYAML("login", orders, "orders-staging")), "staging/login.yaml"},
		{"a left-out file", "base", map[string]string{"base/old.yaml": loginYAML("old", orders, "old")}, "leaves the file out"},
		{"a patch by kind", "base prod", prod("patches: [{target: {kind: Request.*}, patch: '[]'}]"), notBuilt},
		{"a patch file", "base prod", map[string]string{
			"prod/kustomization.yaml": "resources: [../base]\npatches: [{path: login.yaml}]",
			"prod/login.yaml":         loginYAML("login", orders, "orders-prod"),
		}, notBuilt},
		{"a patch of a Deployment", "base prod", prod("patches: [{target: {kind: Deployment}, patch: '[]'}]"), ""},
		{"an overlay without its base", "prod", nil, "load it too"},
	} {
		texts := map[string]string{
			"base/kustomization.yaml":    "resources: [policy.yaml]\n",
			"base/policy.yaml":           loginYAML("login", orders, "orders") + users,
			"prod/kustomization.yaml":    "resources: [../base]\n",
			"staging/kustomization.yaml": "resources: [../base]\n",
		}
		maps.Copy(texts, c.files)
		files := fstest.MapFS{}
		for name, text := range texts {
			files[name] = &fstest.MapFile{Data: []byte(text)}
		}
		o := policyfile.Options{FS: files, For: "Service/shop/orders", Log: discardLogger}
		_, err := o.Load(strings.Fields(c.paths)...)
		checkLoadError(t, c.name, err, c.want)
	}
}

func TestGuessedWaypointCannotAddTokens(t *testing.T) {
	input := allowMethods("shop", "read", refToService("orders"), "GET") +
		allowMethods("shop", "all", refToGateway("edge"), "GET") + loginYAML("edge", refToGateway("edge"), "edge")
	o := policyfile.Options{For: "Service/shop/orders", Log: discardLogger}
	_, err := o.Parse(input)
	checkLoadError(t, "the only JWT rule", err, "")
	input += loginYAML("login", refToService("orders"), "orders")
	_, err = o.Parse(input)
	checkLoadError(t, "a further JWT rule", err, "set Options.Waypoint")
	o.Waypoint = "edge"
	_, err = o.Parse(input)
	checkLoadError(t, "with the option", err, "")
}
