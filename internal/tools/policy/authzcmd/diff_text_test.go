package authzcmd

import (
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestDiffSaysWhatRuleDoesNotLimit verifies that a reviewer can tell read access from full
// access, although both have the example "GET /".
func TestDiffSaysWhatRuleDoesNotLimit(t *testing.T) {
	const front = "from: [{source: {principals: [" + frontPrincipal + "]}}]"
	const everything = "this rule matches any method, any path"
	allow := func(rules string) string { return policyYAML("cart", cartTargetRef+", rules: ["+rules+"]") }
	frontTo := func(operations ...string) string {
		return allow("{" + front + ", to: [{operation: {" + strings.Join(operations, "}}, {operation: {") + "}}]}")
	}
	getCartFrom := func(source string) string {
		return allow("{from: [{source: {" + source + "}}], to: [{operation: {methods: [GET], paths: [/cart]}}]}")
	}
	nothing := allow("")
	tokens := requestAuthnYAML(cartTargetRef)
	denyAdmin := policyYAML("admin", cartTargetRef+denyAdminSpec)
	sso := ssoPolicyYAML("cart") + operatorYAML("extensionProviders: [{name: sso, envoyExtAuthzHttp: {service: sso.auth, port: 80}}]")
	atPods := func(rules string) string { return policyYAML("pods", cartSelector+", rules: ["+rules+"]") }
	const fromWaypoint = "{from: [{source: {principals: [cluster.local/ns/shop/sa/waypoint]}}]}"
	const anyClient = everything + ", any client of the waypoint"
	strictPods := atPods(fromWaypoint)
	onlyFront := allow("{" + front + "}")
	denyOthers := policyYAML("others", cartTargetRef+", action: DENY, rules: [{from: [{source: {notNamespaces: [web]}}]}]")
	dryRun := func(policy string) string {
		return strings.Replace(policy, "labels: {}", "annotations: {istio.io/dry-run: 'true'}", 1)
	}
	exceptOld := atPods("{from: [{source: {notNamespaces: [old]}}]}")

	tests := []struct {
		name, before, after, flags string
		want                       []string
	}{
		{"one client", nothing, allow("{" + front + "}"), "", []string{everything}},
		{"one method", nothing, frontTo("methods: [GET]"), "", []string{"this rule matches any path"}},
		{"one path", nothing, frontTo("paths: ['/cart*']"), "", []string{"this rule matches any method"}},
		{"all limited", nothing, frontTo("methods: [GET], paths: [/cart]"), "", nil},
		{"empty rule", nothing, allow("{}"), "", []string{everything + ", any client"}},
		{"only a port", nothing, frontTo("ports: ['80']"), "", []string{everything}},
		{"wildcards", nothing, frontTo("methods: ['*'], paths: [/a, '/*']"), "", []string{everything}},
		{"path template", nothing, frontTo("paths: ['/{**}']"), "", []string{everything}},
		{
			"lost methods", frontTo("methods: [GET], paths: [/cart]"), frontTo("paths: [/cart]"), "",
			[]string{"this rule matches any method"},
		},
		{
			"lost clients", getCartFrom("namespaces: [web]"), allow("{to: [{operation: {methods: [GET], paths: [/cart]}}]}"), "",
			[]string{"this rule matches any client"},
		},
		{
			"exceptions", nothing, frontTo("notMethods: [PUT, DELETE], notPaths: [/admin]"), "",
			[]string{"this rule matches any method except PUT and DELETE, any path except /admin"},
		},
		{"any identity", nothing, getCartFrom("principals: ['*']"), "", []string{"this rule matches any client in the mesh"}},
		{
			"any token", tokens + nothing, tokens + getCartFrom("requestPrincipals: ['*']"), "",
			[]string{"this rule matches any client with a token"},
		},
		{"any address", nothing, getCartFrom("remoteIpBlocks: [0.0.0.0/0]"), "", []string{"this rule matches any client"}},
		{"some addresses", nothing, getCartFrom("remoteIpBlocks: [10.0.0.0/8]"), "", nil},
		{
			"excluded clients", nothing, getCartFrom("notNamespaces: [old]"), "",
			[]string{"this rule matches any client except namespaces old"},
		},
		{
			"limits in conditions", nothing,
			allow("{when: [{key: source.namespace, values: [web]}, {key: 'request.headers[:method]', values: [GET]}]}"), "",
			[]string{"this rule matches any path"},
		},
		{
			"entries do not add up", nothing, frontTo("methods: [GET]", "paths: [/cart]"), "",
			[]string{"part of this rule matches any path", "part of this rule matches any method"},
		},
		{
			"broad entry after a narrow one", nothing, frontTo("methods: [GET], paths: [/]", "ports: ['80']"), "",
			[]string{"part of " + everything},
		},
		{"narrow entry in a broad rule", frontTo("methods: [GET]"), frontTo("methods: [GET]", "methods: [PUT], paths: [/a]"), "", nil},
		{
			"full access after a rule for GET", nothing, allow("{to: [{operation: {methods: [GET]}}]}, {" + front + "}"), "",
			[]string{"this rule matches any path, any client", everything},
		},
		{
			"empty rule after a rule for GET", nothing, allow("{to: [{operation: {methods: [GET]}}]}, {}"), "",
			[]string{"this rule matches any path, any client", everything + ", any client"},
		},
		{"deleted DENY policy", allow("{"+front+"}") + denyAdmin, allow("{" + front + "}"), "", []string{everything}},
		{"narrowed rule", allow("{" + front + "}"), frontTo("methods: [GET]"), "", nil},
		{"new DENY rule", allow("{}"), allow("{}") + denyAdmin, "", nil},
		{"TCP has no methods", nothing, allow("{" + front + "}"), " --tcp", nil},
		{"TCP has clients", nothing, allow("{}"), " --tcp", []string{"this rule matches any client"}},
		{
			"a provider has the last word", sso + nothing, sso + frontTo("paths: ['*']"), "",
			[]string{everything, "shop/cart rules[0] matches any method, any path"},
		},
		{
			"the pods admit the waypoint", atPods(fromWaypoint) + nothing, atPods(fromWaypoint) + frontTo("methods: [GET]"), "",
			[]string{"this rule matches any path"},
		},
		{
			"the edit is at the second proxy", atPods("") + frontTo("methods: [GET], paths: [/]"),
			atPods(fromWaypoint) + frontTo("methods: [GET], paths: [/]"), "",
			[]string{"shop/pods rules[0] matches any method, any path"},
		},
		{"the last ALLOW policy is deleted", strictPods + onlyFront, strictPods, "", []string{anyClient}},
		{"it becomes a dry run", strictPods + onlyFront, strictPods + dryRun(onlyFront), "", []string{anyClient}},
		{"the same for TCP", strictPods + onlyFront, strictPods, " --tcp", []string{"this rule matches any client of the waypoint"}},
		{"the waypoint denies a path", strictPods + denyAdmin + onlyFront, strictPods + denyAdmin, "", []string{anyClient}},
		{"the waypoint denies clients", strictPods + denyOthers + onlyFront, strictPods + denyOthers, "", []string{anyClient}},
		{"it denies them in a dry run", strictPods + denyOthers, strictPods + dryRun(denyOthers), "", []string{anyClient}},
		{"the waypoint has a provider", strictPods + sso + onlyFront, strictPods + sso, "", []string{anyClient}},
		{"the pods cannot exclude clients", exceptOld + onlyFront, exceptOld, "", []string{anyClient}},
		{"the pods admit everybody", atPods("{}") + onlyFront, atPods("{}"), "", []string{everything + ", any client"}},
		{
			"the waypoint's rule admits everybody", atPods("") + allow("{}"), strictPods + allow("{}"), "",
			[]string{"shop/pods rules[0] matches any method, any path, any client of the waypoint"},
		},
		{"no waypoint", atPods(""), strictPods, " --waypoint none", []string{everything}},
	}
	inText := regexp.MustCompile(`(?m)^    (.* matches any .*)$`)
	inMarkdown := regexp.MustCompile(`<br>\*\*(.*?)\*\*`)
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			t.Chdir(t.TempDir())
			testutil.WriteFile(t, "a.yaml", shopYAML()+test.before)
			testutil.WriteFile(t, "b.yaml", shopYAML()+test.after)
			for format, pattern := range map[string]*regexp.Regexp{"text": inText, "markdown": inMarkdown} {
				out, code := runForStdout(t, strings.Fields(diffFiles+" --for shop/cart -o "+format+test.flags)...)
				var got []string
				for _, match := range pattern.FindAllStringSubmatch(out, -1) {
					got = appendUnique(got, []string{strings.ReplaceAll(match[1], `\`, "")})
				}
				if code != exitDenied || !slices.Equal(got, test.want) {
					t.Errorf("-o %s: got %q and exit code %d, want %q and 1:\n%s", format, got, code, test.want, out)
				}
			}
		})
	}
}

// TestDiffShowsMethodsAndPathsOfRule verifies that a reviewer can see whether a new client
// may write, although the example shows only one method and path.
func TestDiffShowsMethodsAndPathsOfRule(t *testing.T) {
	policy := func(clients string, operations ...string) string {
		return shopYAML() + policyYAML("cart", cartTargetRef+", rules: [{from: [{source: {namespaces: ["+clients+"]}}], "+
			"to: [{operation: {"+strings.Join(operations, "}}, {operation: {")+"}}]}]")
	}
	addClient := func(operations ...string) map[string]string {
		return map[string]string{"a.yaml": policy("web", operations...), "b.yaml": policy("web, jobs", operations...)}
	}
	edit := func(before, after string) map[string]string {
		return map[string]string{"a.yaml": policy("web", before), "b.yaml": policy("web", after)}
	}
	const markdown = diffFiles + " -o markdown"
	writes := addClient("methods: [GET, POST, PUT, DELETE], paths: ['/api/*']")
	entries := addClient("methods: [GET], paths: [/a]", "methods: [DELETE], paths: [/admin]", "methods: [GET], paths: [/b]")
	runCommandCases(t, []commandCase{
		{"methods", writes, diffFiles, exitDenied, "    this rule lists methods: GET, POST, PUT, DELETE\n    added namespaces: jobs\n"},
		{"in Markdown", writes, markdown, exitDenied, "<br>this rule lists methods: `GET, POST, PUT, DELETE` |"},
		{"one of each", addClient("methods: [GET], paths: [/a]"), diffFiles, exitDenied, "!lists"},
		{"several entries", entries, diffFiles, exitDenied, "lists methods: GET, DELETE\n    this rule lists paths: /a, /admin, /b\n"},
		{"wildcard", addClient("paths: [/a, '*']"), diffFiles, exitDenied, "!lists"},
		{"long list", addClient("paths: [/a, /b, /c, /d, /e, /f, /g]"), diffFiles, exitDenied, "paths: /a, /b, /c, /d, /e and 2 more\n"},
		{
			"methods that write come first", addClient("methods: [GET, HEAD, OPTIONS, POST, PUT, PATCH, DELETE]"), diffFiles,
			exitDenied, "methods: POST, PUT, PATCH, DELETE, GET and 2 more\n",
		},
		{"markup in a path", addClient("paths: [/a, '/`@b|c']"), markdown, exitDenied, "lists paths: `` /a, /`@b\\|c `` |"},
		{
			"new path", edit("methods: [GET, PUT], paths: [/a]", "methods: [GET, PUT], paths: [/a, /b]"), diffFiles,
			exitDenied, "this rule lists methods: GET, PUT\n",
		},
		{"all values are new", edit("methods: [GET]", "methods: [POST, PUT]"), diffFiles, exitDenied, "!lists"},
		{"lost access", edit("methods: [GET, POST, PUT]", "methods: [GET, POST]"), diffFiles, exitDenied, "!lists"},
	})
}

func TestDiffListsValuesBelowTheirOwnRule(t *testing.T) {
	const read = "{to: [{operation: {methods: [GET]}}]}"
	const write = "{from: [{source: {namespaces: [admin, batch]}}]}"
	t.Chdir(t.TempDir())
	testutil.WriteFile(t, "a.yaml", shopYAML()+policyYAML("cart", cartTargetRef))
	testutil.WriteFile(t, "b.yaml", shopYAML()+policyYAML("cart", cartTargetRef+", rules: ["+read+", "+write+"]"))
	for command, want := range map[string][]string{
		"diff a.yaml b.yaml": {"rules[0]", "added methods: GET", "rules[1]", "added namespaces: admin, batch"},
		"diff b.yaml a.yaml": {"rules[0]", "removed methods: GET", "rules[1]", "removed namespaces: admin, batch"},
	} {
		out, _ := runForStdout(t, strings.Fields(command+" --for shop/cart")...)
		got := regexp.MustCompile(`rules\[\d\]|(added|removed) \w+: .*`).FindAllString(out, -1)
		if !slices.Equal(got, want) {
			t.Errorf("%s lists %q, want %q:\n%s", command, got, want, out)
		}
	}
}

// TestDiffSuggestsOnlyFlagsThatSettleDecision follows each flag that diff suggests.
func TestDiffSuggestsOnlyFlagsThatSettleDecision(t *testing.T) {
	// The tutorial adds the waypoint's label with kubectl.
	tutorial := string(testutil.Must(os.ReadFile("../../../../docs/examples/shop.yaml"))) + "---\n" +
		string(testutil.Must(os.ReadFile("../../../../docs/examples/waypoint.yaml")))
	methods := func(target, list string) string {
		return policyYAML("cart", target+", rules: [{to: [{operation: {methods: ["+list+"]}}]}]")
	}
	tests := []struct {
		name, rest, target string
		want               []string
	}{
		{"waypoint", tutorial, cartTargetRef, []string{"--waypoint shop/waypoint", "--waypoint none"}},
		{"pods", applicationYAML("cart"), cartSelector, []string{"--pods ambient", "--pods sidecar"}},
		{"nothing is missing", shopYAML(), cartTargetRef, nil},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			t.Chdir(t.TempDir())
			testutil.WriteFile(t, "a.yaml", test.rest+methods(test.target, "GET"))
			testutil.WriteFile(t, "b.yaml", test.rest+methods(test.target, "GET, POST"))
			out, _ := runForStdout(t, strings.Fields(diffFiles)...)
			got := regexp.MustCompile(`--(pods|waypoint) [\w/]+`).FindAllString(out, -1)
			if !slices.Equal(got, test.want) {
				t.Fatalf("diff suggests %q, want %q:\n%s", got, test.want, out)
			}
			for _, flag := range got {
				if out, _ := runForStdout(t, strings.Fields(diffFiles+" "+flag)...); strings.Contains(out, "DEPENDS") {
					t.Errorf("the result with %s is still not definite:\n%s", flag, out)
				}
			}
		})
	}
}
