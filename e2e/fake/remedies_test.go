package fake

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"testing"

	securityv1beta1 "istio.io/api/security/v1beta1"
	"istio.io/istio/pkg/config"
	"istio.io/istio/pkg/config/validation"
	"sigs.k8s.io/yaml"

	"github.com/gowaypoint/gowaypoint/internal/shared/proxysetting"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/tools/cluster/preflight"
	"github.com/gowaypoint/gowaypoint/waypoint/admin"
	"github.com/gowaypoint/gowaypoint/waypoint/diagnosis"
)

// These tests take a remedy from the text of a denial, of preflight or of the manual, and
// apply it. The request must then pass, and no request to another operation or from another
// address may.

// An escapedNameCase is a Service whose API has names with an escaped slash.
type escapedNameCase struct {
	service   string
	templates []string // one for each operation that clients may use
	isDeny    bool     // the templates are the notPaths of a DENY rule
	path      string   // a request that Envoy allows
	others    []string // requests for other operations
	otherName string   // like path, with another name
}

var escapedNameCases = []escapedNameCase{
	{
		service:   "gitlab",
		templates: []string{"/projects/{*}/issues"},
		path:      "/projects/team%2Fshop/issues",
		others:    []string{"/projects/7/variables", "/projects/7/variables/issues", "/projects/team%2Fshop/variables"},
		otherName: "/projects/team%2Fother/issues",
	},
	{
		service:   "files",
		templates: []string{"/projects/{*}/files/{*}/raw"},
		path:      "/projects/org%2Fteam%2Fshop/files/src%2Fmain%2Ego/raw",
		others:    []string{"/projects/7/variables/raw", "/projects/7/files/..%2F..%2Fjobs/raw", "/projects/7/files/;a%2Fb/raw"},
		otherName: "/projects/7/files/src%2Fother.go/raw",
	},
	{
		service:   "npm",
		templates: []string{"/{*}", "/{*}/-/{*}"},
		path:      "/@scope%2fname",
		others:    []string{"/-/whoami", "/-/npm/v1/tokens", "/@scope/name", "/x%2f..%2f-%2fwhoami"},
		otherName: "/@scope%2fother",
	},
	{
		service:   "rabbitmq",
		templates: []string{"/api/queues/{*}/{*}"},
		path:      "/api/queues/%2F/orders",
		others:    []string{"/api/queues/%2F/orders/contents", "/api/queues/%2F", "/api/users/guest"},
		otherName: "/api/queues/a%2Fb/orders",
	},
	{
		service:   "schemas",
		templates: []string{"/subjects/{*}"},
		isDeny:    true,
		path:      "/subjects/google%2Fprotobuf%2Ftimestamp.proto",
		others:    []string{"/subjects/orders/versions", "/subjects/..%2Fconfig"},
		otherName: "/subjects/google%2Fprotobuf%2Fany.proto",
	},
}

// manifests returns the Service of c, and its policy with the extra paths.
func (c *escapedNameCase) manifests(t *testing.T, extra ...string) string {
	paths := testutil.Must(json.Marshal(slices.Concat(c.templates, extra)))
	spec := fmt.Sprintf("rules: [{to: [{operation: {paths: %s}}]}]", paths)
	if c.isDeny {
		spec = fmt.Sprintf("action: DENY, rules: [{to: [{operation: {notPaths: %s}}]}]", paths)
	}
	return echoService(c.service) + validPolicy(t, c.service, c.service, spec)
}

func echoService(name string) string {
	return fmt.Sprintf(`{apiVersion: v1, kind: Service, metadata: {name: %s},
  spec: {clusterIP: 10.96.2.%d, selector: {app: echo}, ports: [{name: http, port: 80, targetPort: 8080}]}}
---
`, name, 1+slices.Index(remedyServices(), name))
}

func remedyServices() (names []string) {
	for _, c := range escapedNameCases {
		names = append(names, c.service)
	}
	for _, c := range namedCallerCases {
		names = append(names, c.service)
	}
	return names
}

// validPolicy returns a policy for a Service. The test fails if istiod would reject it.
func validPolicy(t *testing.T, name, service, fields string) string {
	t.Helper()
	text := fmt.Sprintf(`{targetRefs: [{kind: Service, group: "", name: %s}], %s}`, service, fields)
	spec := &securityv1beta1.AuthorizationPolicy{}
	testutil.NoError(t, yaml.Unmarshal([]byte(text), spec))
	policy := config.Config{Meta: config.Meta{Name: name, Namespace: "default"}, Spec: spec}
	if _, err := validation.ValidateAuthorizationPolicy(policy); err != nil {
		t.Errorf("istiod rejects %s: %v", text, err)
	}
	return fmt.Sprintf("{apiVersion: security.istio.io/v1, kind: AuthorizationPolicy, metadata: {name: %s}, spec: %s}\n---\n", name, text)
}

func meshWithSetting(name string, entries ...string) string {
	return fmt.Sprintf("defaultConfig: {proxyMetadata: {%s: %q}}", name, strings.Join(entries, ","))
}

func expectStatus(t *testing.T, m *Mesh, status int, service, path string, options ...string) {
	t.Helper()
	m.RunFixtureLine(t, fmt.Sprintf("GET %s:80%s %s => %d", service, path, strings.Join(options, " "), status))
}

func readAdmin(t *testing.T, url string) []byte {
	t.Helper()
	request := testutil.Must(http.NewRequestWithContext(t.Context(), http.MethodGet, url, http.NoBody))
	response, err := http.DefaultClient.Do(request)
	testutil.NoError(t, err)
	defer func() { _ = response.Body.Close() }()
	return testutil.Must(io.ReadAll(response.Body))
}

// liftableDenials waits until /top reports one denial for each of n Services, and returns
// them by the name of the Service.
func liftableDenials(t *testing.T, adminURL string, n int) map[string]diagnosis.LiftableCount {
	t.Helper()
	var top admin.TopResponse
	testutil.Eventually(t, "the denials", func() error {
		testutil.NoError(t, json.Unmarshal(readAdmin(t, adminURL+"/top"), &top))
		if len(top.LiftableDenials) != n {
			return fmt.Errorf("got %+v, want %d entries", top.LiftableDenials, n)
		}
		return nil
	})
	byService := map[string]diagnosis.LiftableCount{}
	for _, d := range top.LiftableDenials {
		name, _, _ := strings.Cut(d.Service, ".")
		byService[name] = d
		if d.Denials != 1 {
			t.Errorf("got %+v, want one denial, without the requests that no setting allows", d)
		}
	}
	return byService
}

// find returns the first group of pattern in text.
func find(t *testing.T, text, pattern string) string {
	t.Helper()
	match := regexp.MustCompile(pattern).FindStringSubmatch(text)
	if match == nil {
		t.Fatalf("no match for %s in: %s", pattern, text)
	}
	return match[1]
}

func skipOnEnvoy(t *testing.T) {
	if isTestingRealEnvoy() {
		t.Skip("Envoy has none of these denials")
	}
}

func TestRemediesForEscapedNames(t *testing.T) {
	skipOnEnvoy(t)
	t.Parallel()
	var original string
	for _, c := range escapedNameCases {
		original += c.manifests(t)
	}
	m := Start(t, Options{Manifests: original})
	for _, c := range escapedNameCases {
		for _, path := range append(c.others, c.path) {
			expectStatus(t, m, http.StatusForbidden, c.service, path)
		}
	}
	denials := liftableDenials(t, "http://"+adminAddress(t, m), len(escapedNameCases))

	checkRemedy := func(t *testing.T, m *Mesh, otherNameStatus int) {
		for _, c := range escapedNameCases {
			expectStatus(t, m, http.StatusOK, c.service, c.path)
			expectStatus(t, m, otherNameStatus, c.service, c.otherName)
			for _, path := range c.others {
				expectStatus(t, m, http.StatusForbidden, c.service, path)
			}
		}
	}
	t.Run("the denial's setting", func(t *testing.T) {
		var setting string
		var entries []string
		for service, d := range denials {
			if setting = find(t, d.Reason, `list the Service in (\w+)`); setting != d.Settings {
				t.Errorf("got %+v, want the same setting in the reason and in the field", d)
			}
			entries = append(entries, "default/"+service)
		}
		remedied := Start(t, Options{Manifests: original, MeshConfig: meshWithSetting(setting, entries...)})
		checkRemedy(t, remedied, http.StatusOK)
	})
	t.Run("the denial's rule", func(t *testing.T) {
		var spelled string
		for _, c := range escapedNameCases {
			path := c.templates[0]
			for name := range strings.SplitSeq(find(t, denials[c.service].Reason, `that spells ([^)]+)\)`), " and ") {
				path = strings.Replace(path, "{*}", strings.Trim(name, `"`), 1)
			}
			spelled += c.manifests(t, path)
		}
		checkRemedy(t, Start(t, Options{Manifests: spelled}), http.StatusForbidden)
	})

	guide := testutil.ReadFile(t, "../../docs/guides/unexpected-403.md")
	gitlab, npm := escapedNameCases[0], escapedNameCases[2]
	for name, o := range map[string]Options{
		"the manual's setting": {
			Manifests: original,
			MeshConfig: meshWithSetting(
				find(t, guide, "List the Service in the .*?`(\\w+)`"), "default/"+find(t, guide, "List the Service .*\\| `shop/(\\w+)`")),
		},
		"the manual's rule": {
			Manifests: gitlab.manifests(t, find(t, guide, "Add a path .*\\| `([^`]+)` beside")) + npm.manifests(t),
		},
	} {
		t.Run(name, func(t *testing.T) {
			m := Start(t, o)
			expectStatus(t, m, http.StatusOK, gitlab.service, gitlab.path)
			expectStatus(t, m, http.StatusForbidden, npm.service, npm.path)
			for _, path := range gitlab.others {
				expectStatus(t, m, http.StatusForbidden, gitlab.service, path)
			}
		})
	}
}

const (
	controllerIdentity = "cluster.local/ns/ingress-nginx/sa/ingress-nginx"
	officeRange        = "[203.0.113.0/24]"
)

// namedCallerCases has the ways in which a Service can admit only an office, through an
// ingress controller.
var namedCallerCases = []struct {
	service  string
	policies []string
}{
	{"principals", []string{"rules: [{from: [{source: {principals: [" + controllerIdentity + "], remoteIpBlocks: " + officeRange + "}}]}]"}},
	{"accounts", []string{"rules: [{from: [{source: {serviceAccounts: [ingress-nginx/ingress-nginx], remoteIpBlocks: " + officeRange + "}}]}]"}},
	{"denials", []string{
		"action: DENY, rules: [{from: [{source: {notRemoteIpBlocks: " + officeRange + "}}]}]",
		"action: DENY, rules: [{from: [{source: {notPrincipals: [" + controllerIdentity + "]}}]}]",
	}},
	{"separate", []string{
		"action: DENY, rules: [{from: [{source: {notRemoteIpBlocks: " + officeRange + "}}]}]",
		"rules: [{from: [{source: {principals: [" + controllerIdentity + "]}}]}]",
	}},
	{"public", []string{
		"action: DENY, rules: [{from: [{source: {remoteIpBlocks: [10.0.0.0/8, 198.51.100.0/24]}}]}]",
		"rules: [{from: [{source: {principals: [" + controllerIdentity + "]}}]}]",
	}},
}

// controllerManifests has the controller, and another pod of its namespace.
const controllerManifests = `{apiVersion: v1, kind: Namespace, metadata: {name: ingress-nginx, labels: {istio.io/dataplane-mode: ambient}}}
---
{apiVersion: v1, kind: Pod, spec: {serviceAccountName: ingress-nginx}, status: {podIP: 10.244.3.1},
 metadata: {name: nginx, namespace: ingress-nginx, annotations: {ambient.istio.io/redirection: enabled}}}
---
{apiVersion: v1, kind: Pod, spec: {serviceAccountName: neighbor}, status: {podIP: 10.244.3.2},
 metadata: {name: neighbor, namespace: ingress-nginx, annotations: {ambient.istio.io/redirection: enabled}}}
---
`

func TestRemediesForForwardedAddresses(t *testing.T) {
	skipOnEnvoy(t)
	t.Parallel()
	manifests := controllerManifests
	for _, c := range namedCallerCases {
		manifests += echoService(c.service)
		for i, policy := range c.policies {
			manifests += validPolicy(t, fmt.Sprint(c.service, "-", i), c.service, policy)
		}
	}
	check := func(t *testing.T, m *Mesh, officeStatus int) {
		const office, stranger = "x-forwarded-for:203.0.113.7", "x-forwarded-for:198.51.100.1"
		const nginx = "from=nginx.ingress-nginx"
		for _, c := range namedCallerCases {
			for _, options := range [][]string{
				{nginx, stranger},
				{nginx, office + ",198.51.100.1"},
				{nginx},
				{"from=neighbor.ingress-nginx", office},
				{"from=sleep", office},
			} {
				expectStatus(t, m, http.StatusForbidden, c.service, "/", options...)
			}
			expectStatus(t, m, officeStatus, c.service, "/", nginx, office)
		}
	}
	m := Start(t, Options{Manifests: manifests})
	check(t, m, http.StatusForbidden)

	// Each remedy is the name of a setting, and an entry.
	remedies := map[[2]string]bool{}
	adminURL := "http://" + adminAddress(t, m)
	for _, d := range liftableDenials(t, adminURL, len(namedCallerCases)) {
		remedies[[2]string{find(t, d.Reason, `your other gateways in (\w+)`), find(t, d.Reason, `the caller (\S+) at `)}] = true
	}
	dump, err := preflight.ReadConfigDump(bytes.NewReader(readAdmin(t, adminURL+"/config_dump")))
	testutil.NoError(t, err)
	result, err := preflight.Check(dump, nil)
	testutil.NoError(t, err)
	for _, c := range namedCallerCases {
		i := slices.IndexFunc(result.Services, func(s preflight.ServiceCompatibility) bool {
			return strings.HasPrefix(s.Host, c.service+".")
		})
		if i < 0 || len(result.Services[i].Findings) != 1 {
			t.Fatalf("preflight reports:\n%s\nwant one finding for %s", result.Text(), c.service)
		}
		action := result.Services[i].Findings[0].Action
		remedies[[2]string{find(t, action, `your other gateways in (\w+)`), find(t, action, `list (\S+) and`)}] = true
	}
	guide := testutil.ReadFile(t, "../../docs/guides/unexpected-403.md")
	remedies[[2]string{proxysetting.TrustedGateways, find(t, guide, "Write identities as in `principals`, for example `([^`]+)`")}] = true

	for remedy := range remedies {
		remedied := Start(t, Options{Manifests: manifests, MeshConfig: meshWithSetting(remedy[0], remedy[1])})
		check(t, remedied, http.StatusOK)
	}
}
