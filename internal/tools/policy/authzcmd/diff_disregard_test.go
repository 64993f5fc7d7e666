package authzcmd

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz/x/model/policydiff"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// A tree maps the names of the files of one input to their content.
type tree = map[string]string

// diffTrees compares two inputs in a new directory. The inputs have other paths in each
// call, as they have in each run of a pipeline.
func diffTrees(t *testing.T, before, after tree, flags ...string) (string, int) {
	t.Helper()
	args := []string{"diff"}
	for _, files := range []tree{before, after} {
		dir := t.TempDir()
		for name, text := range files {
			testutil.WriteFile(t, filepath.Join(dir, name), text)
		}
		args = append(args, dir)
	}
	return runForStdout(t, append(args, flags...)...)
}

// printedFlags returns the --disregard flags in report, as a shell splits them.
func printedFlags(t *testing.T, report string) []string {
	t.Helper()
	printed := regexp.MustCompile(`(?m)--disregard .*$`).FindAllString(report, -1)
	if printed == nil {
		t.Fatalf("the report has no --disregard flag:\n%s", report)
	}
	words, err := exec.Command("sh", "-c", `printf '%s\n' `+strings.Join(printed, " ")).Output()
	testutil.NoError(t, err)
	return strings.Split(strings.TrimSpace(string(words)), "\n")
}

// An incompleteEdit is an edit that diff cannot compare.
type incompleteEdit struct {
	name          string
	before, after tree
	// others are like after, but have a second edit of the same kind, or another one instead.
	others []tree
	want   string // in the report
	flags  []string
}

func incompleteEdits() []incompleteEdit {
	one := filesFromManifests
	with := func(text string, oldAndNew ...string) tree {
		return one(strings.NewReplacer(oldAndNew...).Replace(text))
	}
	web := allowYAML("web", serviceRef("cart"), "namespaces: [web]")
	shop := shopYAML() + web

	sso := shopYAML() + ssoPolicyYAML("cart") + operatorYAML(ssoProvider)
	selected := strings.Replace(shop, "labels: {istio", "labels: {mesh: a, istio", 1) +
		operatorYAML("discoverySelectors: [{matchLabels: {mesh: a}}]")
	noAdmin := shopYAML() + denyYAML("deny", serviceRef("cart"), "paths: ['/admin*']")
	route := func(rules string) string { return httpRouteYAML("r", cartParent, rules+prefixRule("/", "", "cart")) }
	regex := func(rewrite string) string {
		return istioYAML("VirtualService", "r", "hosts: [cart], http: [{match: [{uri: {prefix: /v1/}}], "+
			"rewrite: {uriRegexRewrite: {match: v1, rewrite: "+rewrite+"}}, route: [{destination: {host: cart}}]}, "+
			"{route: [{destination: {host: cart}}]}]")
	}
	noAdminPort := shopYAML() + denyYAML("deny", serviceRef("cart"), "ports: ['9090']")
	const adminPort = "http-cart, port: 9090"
	onlyCart := shopYAML() + allowYAML("pay", serviceRef("pay"), "principals: [cluster.local/ns/shop/sa/cart]")
	office := shopYAML() + ingressYAML("edge") + ingressYAML("public") + allowYAML("office", gatewayRef("edge"), officeOnly) +
		httpRouteYAML("in", "name: edge", prefixRule("/pub", "", "cart")+prefixRule("/doc", "", "cart"))
	public := func(rules string) string { return httpRouteYAML("open", "name: public", rules) }
	grpc := func(service string) string {
		return objectYAML("gateway.networking.k8s.io/v1", "GRPCRoute", "rpc", "",
			"parentRefs: [{name: public}], rules: [{matches: [{method: {service: "+service+"}}], backendRefs: [{name: cart, port: 80}]}]")
	}
	tokens := shop + requestAuthnYAML(cartTargetRef)
	unenforced := func(path string) string { return denyYAML("idle", serviceRef("cart"), "paths: ["+path+"]") }
	plugin := func(url string) string {
		return objectYAML("extensions.istio.io/v1alpha1", "WasmPlugin", "login", "", cartTargetRef+", phase: AUTHN, url: "+url)
	}
	onHost := func(host string) string {
		return denyYAML("host", serviceRef("cart"), "hosts: ["+host+"], ports: ['1']")
	}
	external := waypointMesh() + policyYAML("get", "targetRefs: [{group: networking.istio.io, kind: ServiceEntry, name: api}]"+onlyGet) +
		istioYAML("ServiceEntry", "api", "hosts: [a.example, b.example, c.example], resolution: DNS, ports: [{name: http, number: 80, protocol: HTTP}]")
	allowAll := shopYAML() + policyYAML("all", cartTargetRef+", rules: [{}]")
	noPods := shopNamespaceYAML(useWaypointLabels) + gatewayYAML("waypoint", "istio-waypoint", "") + serviceYAML("cart", "") + web
	strict := func(name string) string { return peerAuthnYAML(name, cartSelector+", mtls: {mode: STRICT}") }
	ambient := ambientMesh() + policyYAML("web", cartSelector+", rules: [{from: [{source: {namespaces: [web]}}]}]")
	admitsUnknown := serviceYAML("cart", "") + cartDeploymentYAML("") + podsAdmitYAML("shop/l7")
	domain := func(name string) string {
		return policyYAML("ours", cartSelector+", rules: [{from: [{source: {trustDomains: ["+name+"]}}]}]")
	}
	files := func(more tree) tree { return mergeFiles(one(shop), more) }
	chart := func(a, b string) tree {
		return files(tree{
			"chart/Chart.yaml":       "name: chart\n",
			"chart/templates/a.yaml": strings.Replace(policyAsHelmTemplate, "[{}]", a, 1),
			"chart/templates/b.yaml": strings.Replace(policyAsHelmTemplate, "[{}]", b, 1),
		})
	}
	release := func(value string) tree {
		return files(oneFile("release.yaml", helmRelease("1.0.0", "labels: {istio.io/use-waypoint: "+value+"}")))
	}
	hidden := func(namespaces string) tree {
		return tree{"m.yaml": strings.Replace(shop, "[web]", namespaces, 1), "hosts.yaml": policyWithFluxVariable("cart", "DENY")}
	}
	argo := func(revision string) tree {
		return tree{"shop/m.yaml": shop, "app.yaml": argoApplication("path: shop, targetRevision: " + revision)}
	}
	conflict := func(port string) string {
		return sidecarMesh() + policyYAML("get", cartSelector+onlyGet) +
			objectYAML("v1", "Service", "other", "", "selector: {app: cart}, ports: [{name: http, port: 80}]") +
			objectYAML("v1", "Service", "other", "", "selector: {app: cart}, ports: [{name: http, port: "+port+"}]")
	}
	environments := func(keysByName tree) tree {
		all := tree{}
		for name, keys := range keysByName {
			all[name+"/m.yaml"] = strings.NewReplacer("[web]", "["+name+"]", "/keys", keys).Replace(tokens)
		}
		return all
	}
	twoEnvironments := environments(tree{"prod": "/keys", "test": "/keys"})

	return []incompleteEdit{
		{
			name:   "setting",
			before: one(sso),
			after:  with(sso, "4180", "4181"),
			others: []tree{with(sso, "4180", "4182"), with(sso, "4180", "4181, failOpen: true")},
			want:   "envoyExtAuthzHttp.port",
		},
		{
			name:   "labels of a Namespace",
			before: one(selected),
			after:  with(selected, "{mesh: a, ", "{mesh: b, "),
			others: []tree{with(selected, "{mesh: a, ", "{mesh: c, ")},
			want:   "labels of Namespace shop",
		},
		{
			name:   "rewrite",
			before: one(noAdmin),
			after:  one(noAdmin, route(prefixRule("/v1", "/", "cart"))),
			others: []tree{one(noAdmin, route(prefixRule("/v1", "/", "cart")+prefixRule("/v2", "/", "cart")))},
			want:   "shop/r adds access",
		},
		{
			name:   "regular expression",
			before: one(noAdmin),
			after:  one(noAdmin, regex("v2")),
			others: []tree{one(noAdmin, regex("admin"))},
			want:   "shop/r adds access",
		},
		{
			name:   "route on another gateway",
			before: one(office),
			after:  one(office, public(prefixRule("/doc", "", "cart"))),
			others: []tree{one(office, public(prefixRule("/doc", "", "cart")+prefixRule("/pub", "", "cart")))},
			want:   "adds access from Gateway/shop/public",
		},
		{
			name:   "gRPC route",
			before: one(office),
			after:  one(office, grpc("Health")),
			others: []tree{one(office, grpc("Admin"))},
			want:   "GRPCRoute shop/rpc adds access",
		},
		{
			name:   "port",
			before: one(noAdminPort),
			after:  with(noAdminPort, adminPort, "http-cart, port: 9091, targetPort: 9090"),
			others: []tree{with(noAdminPort, adminPort, "http-cart, port: 9091, targetPort: 9090", "targetPort: 8080", "targetPort: 9090")},
			want:   "port 9091 of Service/shop/cart",
		},
		{
			name:   "selector",
			before: one(onlyCart, applicationYAML("blog")),
			after:  with(onlyCart+applicationYAML("blog"), "selector: {app: cart}", "selector: {part: shop}"),
			others: []tree{with(onlyCart+applicationYAML("blog"), "selector: {app: cart}", "selector: {part: shop}", "selector: {app: blog}", "selector: {part: shop}")},
			want:   "adds access to its pods",
		},
		{
			name:   "protocol",
			before: one(allowAll),
			after:  with(allowAll, "http-cart", "tcp-cart"),
			others: []tree{with(allowAll, "http-cart", "tcp-cart", "name: http,", "name: tcp,")},
			want:   "between TCP and HTTP",
		},
		{
			name:   "hosts of a ServiceEntry",
			before: one(external),
			after:  with(external, ", c.example", ""),
			others: []tree{with(external, ", b.example, c.example", "")},
			want:   "no longer apply",
		},
		{
			name:   "RequestAuthentication",
			before: one(tokens),
			after:  with(tokens, "/keys", "/next"),
			others: []tree{with(tokens, "/keys", "/other")},
			want:   "does not check keys",
		},
		{
			name:   "policy that nothing enforces",
			before: one(sidecarMesh()),
			after:  one(sidecarMesh(), unenforced("/a")),
			others: []tree{one(sidecarMesh(), unenforced("/b"))},
			want:   "is not enforced",
		},
		{
			name:   "plugin",
			before: one(shop, plugin("a")),
			after:  one(shop, plugin("b")),
			others: []tree{one(shop, plugin("c")), one(shop)},
			want:   "applies differently",
		},
		{
			name:   "masked change",
			before: one(admitsUnknown, policyYAML("p", cartTargetRef+onlyFront)),
			after:  one(admitsUnknown, policyYAML("p", cartTargetRef+", rules: [{}]")),
			others: []tree{one(admitsUnknown, policyYAML("p", cartTargetRef+onlyGet))},
			want:   "the edited policies alone would change decisions",
		},
		{
			name:   "policy beside a plugin",
			before: one(shop, plugin("a")),
			after:  one(shop, plugin("a"), onHost("a.example")),
			others: []tree{one(shop, plugin("a"), onHost("b.example")), one(shop, plugin("b"), onHost("a.example"))},
			want:   "is unchanged and was not evaluated",
		},
		{
			name:   "mutual TLS",
			before: one(noPods),
			after:  one(noPods, strict("a")),
			others: []tree{one(noPods, strict("b"))},
			want:   "requiring mutual TLS",
			flags:  []string{"--for", "shop/cart"},
		},
		{
			name:   "patch release",
			before: one(ambient),
			after:  one(ambient, domain("a.example")),
			others: []tree{one(ambient, domain("cluster.local"))},
			flags:  []string{"--trust-domain", "cluster.local"},
			want:   "depends on the patch release",
		},
		{
			name:   "template",
			before: chart("[]", "[]"),
			after:  chart("[{}]", "[]"),
			others: []tree{chart("[{}, {}]", "[]"), chart("[{}]", "[{}]")},
			want:   "a.yaml changed",
		},
		{
			name:   "Helm values",
			before: release("a"),
			after:  release("b"),
			others: []tree{release("none")},
			want:   "release.yaml changed",
		},
		{
			name:   "policy beside a template",
			before: hidden("[web]"),
			after:  hidden("[web, web]"),
			others: []tree{hidden("[web, web, web]")},
			want:   "hosts.yaml is unchanged",
		},
		{
			name:   "revision of an Application",
			before: argo("v1"),
			after:  argo("v2"),
			others: []tree{argo("v3")},
			want:   "another repository or revision",
		},
		{
			name:   "conflicting definitions",
			before: one(conflict("80")),
			after:  one(conflict("81")),
			others: []tree{one(conflict("82"))},
			want:   "conflicting definitions",
		},
		{
			name:   "one of two environments",
			before: twoEnvironments,
			after:  environments(tree{"prod": "/keys", "test": "/next"}),
			others: []tree{environments(tree{"prod": "/next", "test": "/next"})},
			want:   "does not check keys",
		},
		{
			name:   "new environment",
			before: twoEnvironments,
			after:  environments(tree{"prod": "/keys", "test": "/keys", "dev": "/keys"}),
			others: []tree{environments(tree{"prod": "/keys", "test": "/keys", "dev": "/keys", "qa": "/keys"})},
			want:   "exists in only one",
		},
	}
}

func TestDisregardAcceptsOnlyOneEdit(t *testing.T) {
	for _, e := range incompleteEdits() {
		t.Run(e.name, func(t *testing.T) {
			report, code := diffTrees(t, e.before, e.after, e.flags...)
			if code != exitError || !strings.Contains(report, e.want) {
				t.Fatalf("exit code = %d, want 2 and %q:\n%s", code, e.want, report)
			}
			flags := append(printedFlags(t, report), e.flags...)
			for _, format := range []string{"text", "markdown", "json"} {
				report, code := diffTrees(t, e.before, e.after, append(flags, "-o", format)...)
				if code == exitError {
					t.Errorf("%s with %q: exit code = 2, want 0 or 1:\n%s", format, flags, report)
				}
				for _, want := range []string{e.want, "disregarded, and assumed to change no decision (" + flags[1]} {
					if !strings.Contains(report, want) {
						t.Errorf("%s: the report does not contain %q:\n%s", format, want, report)
					}
				}
				if strings.Contains(report, "proved") {
					t.Errorf("%s: the report claims a proof:\n%s", format, report)
				}
			}
			for i, other := range e.others {
				if report, code := diffTrees(t, e.before, other, flags...); code != exitError {
					t.Errorf("other edit %d with %q: exit code = %d, want 2:\n%s", i, flags, code, report)
				}
			}
		})
	}
}

func TestDisregardKeepsEditsApart(t *testing.T) {
	before := shopYAML() + ssoPolicyYAML("cart") + operatorYAML(ssoProvider) + requestAuthnYAML(cartTargetRef)
	edit := func(oldAndNew ...string) tree {
		return filesFromManifests(strings.NewReplacer(oldAndNew...).Replace(before))
	}
	report, _ := diffTrees(t, edit(), edit("4180", "4181"))
	provider := printedFlags(t, report)
	report, _ = diffTrees(t, edit(), edit("/keys", "/next"))
	keys := printedFlags(t, report)

	both := edit("4180", "4181", "/keys", "/next")
	report, code := diffTrees(t, edit(), both, provider...)
	if got := printedFlags(t, report); code != exitError || !slices.Equal(got, keys) {
		t.Errorf("with one of two values: exit code = %d and flags = %q, want 2 and %q", code, got, keys)
	}
	if report, code := diffTrees(t, edit(), both, "--disregard", provider[1]+","+keys[1]); code != exitOK {
		t.Errorf("with both values: exit code = %d, want 0:\n%s", code, report)
	}

	// A compared change is still reported, and check needs no value.
	report, code = diffTrees(t, edit(), edit("4180", "4181", "/me*", "/you*"), append(provider, "-o", "json")...)
	var result struct{ Differences []struct{ Commands []string } }
	testutil.NoError(t, json.Unmarshal([]byte(report), &result))
	if commands := fmt.Sprint(result); code != exitDenied || strings.Contains(commands, policydiff.EditIDPrefix) {
		t.Errorf("with a changed decision: exit code = %d and commands = %s, want 1 and no value", code, commands)
	}
}

func TestDisregardListsEditsOfAllEnvironments(t *testing.T) {
	environment := func(name, keys string) string {
		authentication := strings.Replace(requestAuthnYAML(cartTargetRef), "/keys", keys, 1)
		return shopYAML() + allowYAML("p", serviceRef("cart"), "namespaces: ["+name+"]") + authentication
	}
	before := tree{"prod/m.yaml": environment("a", "/keys") + operatorYAML(ssoProvider) + ssoPolicyYAML("pay"), "test/m.yaml": environment("b", "/keys")}
	after := tree{"prod/m.yaml": strings.Replace(before["prod/m.yaml"], "4180", "4181", 1), "test/m.yaml": environment("b", "/next")}
	report, _ := diffTrees(t, before, after)
	flags := printedFlags(t, report)
	if len(flags) != 4 {
		t.Fatalf("flags = %q, want one for each environment:\n%s", flags, report)
	}
	for accepted, wantCode := range map[int]int{2: exitError, 4: exitOK} {
		report, code := diffTrees(t, before, after, flags[:accepted]...)
		if code != wantCode || !strings.Contains(report, flags[1]) || !strings.Contains(report, flags[3]) {
			t.Errorf("with %q: exit code = %d, want %d and both edits:\n%s", flags[:accepted], code, wantCode, report)
		}
	}
}

func TestDisregardAcceptsUnfinishedSearch(t *testing.T) {
	puzzle, pigeons := pigeonholePuzzle()
	const rules = ", rules: [{to: [{operation: {paths: [/a]}}]}, "
	before := puzzle + policyYAML("allow", cartTargetRef+rules+"]")
	after := puzzle + policyYAML("allow", cartTargetRef+rules+pigeons+"]")
	report, _ := diffTrees(t, filesFromManifests(before), filesFromManifests(after))
	flags := printedFlags(t, report)
	if report, code := diffTrees(t, filesFromManifests(before), filesFromManifests(after), flags...); code != exitOK {
		t.Errorf("with %q: exit code = %d, want 0:\n%s", flags, code, report)
	}
	other := filesFromManifests(strings.ReplaceAll(after, "[/a]", "[/a, /a]"))
	if report, code := diffTrees(t, filesFromManifests(before), other, flags...); code != exitError {
		t.Errorf("other edit with %q: exit code = %d, want 2:\n%s", flags, code, report)
	}
}

func TestDisregardedObjectIsNamed(t *testing.T) {
	plugin := objectYAML("extensions.istio.io/v1alpha1", "WasmPlugin", "login", "", cartTargetRef+", phase: AUTHN, url: a")
	files := edited(t, shopYAML()+plugin+allowYAML("p", serviceRef("cart"), "namespaces: [web]"), "url: a", "url: b", "[web]", "[web, web]")
	const diff = diffFiles + " --disregard WasmPlugin/shop/login"
	runCommandCases(t, []commandCase{
		{"text", files, diff, exitOK, "(proved, assuming that the disregarded objects have no effect)"},
		{"Markdown", files, diff + " -o markdown", exitOK, proofScope + ", assuming that the disregarded objects"},
		{"JSON", files, diff + " -o json", exitOK, "assumed to have no effect: WasmPlugin/shop/login"},
	})
}

func TestUnusedEditValueIsNamed(t *testing.T) {
	file := tempFile(t, "m.yaml", shopYAML()+allowYAML("p", serviceRef("cart"), "namespaces: [web]"))
	const want = `"edit:0123" matches no edit`
	if got := runForStderr("diff", file, file, "--disregard", "edit:0123"); !strings.Contains(got, want) {
		t.Errorf("standard error = %q, want it to contain %q", got, want)
	}
}

// TestCIGuidePassesLabels runs the lines with which the jobs of the CI guide accept an edit.
func TestCIGuidePassesLabels(t *testing.T) {
	guide := testutil.ReadFile(t, "../../../../docs/guides/review-policies-in-ci.md")
	scripts := regexp.MustCompile(`accepted=\$.*`).FindAllString(guide, -1)
	if len(scripts) != 2 {
		t.Fatalf("scripts = %q, want one for GitHub and one for GitLab", scripts)
	}
	sso := shopYAML() + ssoPolicyYAML("cart") + operatorYAML(ssoProvider)
	before, after := filesFromManifests(sso), filesFromManifests(strings.Replace(sso, "4180", "4181", 1))
	report, _ := diffTrees(t, before, after)
	value := printedFlags(t, report)[1]
	for _, script := range scripts {
		for labels, want := range map[string]int{
			"":                             exitError,
			"bug":                          exitError,
			"bug,edit:0," + value + ",a b": exitOK,
			`edit: "docs",` + value:        exitOK,
			"$(echo " + value + ")":        exitError,
		} {
			shell := exec.Command("sh", "-ec", script+`; printf %s "$accepted"`)
			shell.Env = append(shell.Environ(), "LABELS="+labels, "CI_MERGE_REQUEST_LABELS="+labels)
			accepted, err := shell.Output()
			testutil.NoError(t, err)
			report, code := diffTrees(t, before, after, "--disregard", string(accepted))
			if code != want || !strings.Contains(report, value) {
				t.Errorf("labels %q: exit code = %d, want %d and the edit:\n%s", labels, code, want, report)
			}
		}
	}
}

func TestUncomparedTargetListsWaypointsOnOneLine(t *testing.T) {
	waypoints := allowYAML("w1", gatewayRef("w1"), "namespaces: [web]") +
		allowYAML("w2", gatewayRef("w2"), "namespaces: [web]")
	before := filesFromManifests(waypoints + allowYAML("cart", serviceRef("cart"), "namespaces: [web]"))
	after := filesFromManifests(waypoints + allowYAML("cart", serviceRef("cart"), "namespaces: [app]"))
	report, code := diffTrees(t, before, after)
	const want = "choose one with --waypoint: shop/w1 shop/w2; to accept this edit"
	if code != exitError || !strings.Contains(report, want) {
		t.Errorf("exit code %d, want %d and %q in the report:\n%s", code, exitError, want, report)
	}
}

// TestEditIDsOfEarlierReleasesStillApply guards the values that users keep in their
// pipelines. The file has those that 4db85e467 printed, and must not be regenerated.
func TestEditIDsOfEarlierReleasesStillApply(t *testing.T) {
	released := map[string]string{}
	for line := range strings.Lines(string(testutil.Must(os.ReadFile("testdata/edit-ids.txt")))) {
		ids, name, _ := strings.Cut(strings.TrimSpace(line), " ")
		released[name] = ids
	}
	for _, edit := range incompleteEdits() {
		ids, isReleased := released[edit.name]
		if !isReleased {
			continue
		}
		delete(released, edit.name)
		report, _ := diffTrees(t, edit.before, edit.after, append(slices.Clip(edit.flags), "--disregard", ids)...)
		if strings.Contains(report, "pass --disregard") {
			t.Errorf("%s: the released values %s do not accept the edit:\n%s", edit.name, ids, report)
		}
	}
	if len(released) > 0 {
		t.Errorf("these released values have no edit to test: %v", released)
	}
}

func TestDiffIsIncompleteIfAllEnvironmentsAreRenamed(t *testing.T) {
	from := func(namespace string) string {
		return allowYAML("web", serviceRef("cart"), "namespaces: ["+namespace+"]")
	}
	before := tree{"dev/policy.yaml": from("dev"), "prod/policy.yaml": from("web")}
	after := tree{"development/policy.yaml": from("dev"), "production/policy.yaml": from("'*'")}
	for _, format := range []string{"text", "markdown", "json"} {
		report, code := diffTrees(t, before, after, "-o", format)
		if count := strings.Count(report, "exists in only one of the two inputs"); code != exitError || count != 4 {
			t.Errorf("%s: exit code = %d with %d environments, want 2 with 4:\n%s", format, code, count, report)
		}
	}
}
