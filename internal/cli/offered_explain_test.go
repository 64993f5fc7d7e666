package cli

import (
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/telemetry/tap"
	"github.com/gowaypoint/gowaypoint/waypoint/admin"
)

// conditionKinds has a rule for each kind of condition, and for its negation.
var conditionKinds = []string{
	`from: [{source: {namespaces: [web]}}]`,
	`from: [{source: {notPrincipals: [cluster.local/ns/web/sa/front]}}]`,
	`from: [{source: {ipBlocks: [0.0.0.0/0]}}]`,
	`from: [{source: {remoteIpBlocks: [192.0.2.0/24]}}]`,
	`from: [{source: {notRemoteIpBlocks: [192.0.2.0/24]}}]`,
	`from: [{source: {requestPrincipals: [login/ann]}}]`,
	`from: [{source: {notRequestPrincipals: ["*"]}}]`,
	`to: [{operation: {methods: [POST]}}]`,
	`to: [{operation: {hosts: ["cart.example"]}}]`,
	`to: [{operation: {paths: [/cart]}}]`,
	`to: [{operation: {notPaths: [/cart]}}]`,
	`to: [{operation: {paths: ["/admin/*"]}}]`,
	`to: [{operation: {paths: ["*.json"]}}]`,
	`to: [{operation: {paths: ["/cart;v=SECRET-2"]}}]`,
	`to: [{operation: {paths: ["/{*}/export.json"]}}]`,
	`when: [{key: "request.headers[content-type]", values: [text/xml]}]`,
	`when: [{key: "request.headers[content-type]", notValues: [text/xml]}]`,
	`when: [{key: "request.headers[x-api-key]", values: [SECRET-1]}]`,
	`when: [{key: "request.headers[x-api-key]", notValues: [SECRET-1]}]`,
	`when: [{key: "request.auth.claims[role]", values: [guest]}]`,
	`when: [{key: "request.auth.claims[org][plan]", notValues: [free]}]`,
	`when: [{key: request.auth.audiences, values: [shop]}]`,
	`when: [{key: destination.ip, values: [0.0.0.0/0]}]`,
	`when: [{key: destination.port, notValues: ["1"]}]`,
}

// meshOfConditions returns a Service for each kind of condition and each action.
func meshOfConditions() (manifests string, services []string) {
	for i, rule := range conditionKinds {
		for _, action := range []string{"ALLOW", "DENY"} {
			name := fmt.Sprintf("%s-%d", strings.ToLower(action), i)
			services = append(services, name)
			target := `targetRefs: [{kind: Service, group: "", name: ` + name + `}]`
			manifests += fmt.Sprintf(`---
{apiVersion: security.istio.io/v1, kind: AuthorizationPolicy, metadata: {name: %[1]s, namespace: shop},
  spec: {%[2]s, action: %[3]s, rules: [{%[4]s}]}}
---
{apiVersion: security.istio.io/v1, kind: RequestAuthentication, metadata: {name: %[1]s, namespace: shop},
  spec: {%[2]s, jwtRules: [{issuer: login, audiences: [shop, other], jwksUri: "https://login.example/keys"}]}}
`, name, target, action, rule)
		}
	}
	return manifests, services
}

func randomRequest(random *rand.Rand, base, service string) *http.Request {
	pick := func(values ...string) string { return values[random.IntN(len(values))] }
	path := pick("/cart", "/cart?token=SECRET-3", "/cart;jsessionid=SECRET-4", "/cart;v=SECRET-2", "/admin/..;/cart",
		"/admin;x=SECRET-5/users", "//admin/users", "/ADMIN/users", "/cart/..%2Fadmin/users", "/CART/",
		"/"+strings.Repeat("a", 600)+"/export.json",
		"/"+strings.Repeat("a", 3000)+"/export.json", "/it's$(here).json")
	r := testutil.Must(http.NewRequest(pick("GET", "POST"), base+path, http.NoBody))
	r.Host = pick("", "cart.example", "cart.example:80")
	for _, header := range [][2]string{
		{"X-Demo-To", service + ".shop"},
		{"X-Demo-As", pick("web/front", "jobs/cron")},
		{"X-Forwarded-For", pick("", "192.0.2.7", "198.51.100.7")},
		{"Content-Type", pick("", "text/xml", "text/plain")},
		{"X-Api-Key", pick("", "SECRET-1", "SECRET-6")},
		{"X-Demo-Claims", pick("", `{"sub":"ann","role":"guest","aud":"shop","org":{"plan":"paid","key":"SECRET-7"}}`,
			`{"sub":"bob","role":"admin","aud":"other","org":{"plan":"free"},"refresh":"SECRET-8"}`)},
	} {
		if header[1] != "" {
			r.Header.Set(header[0], header[1])
		}
	}
	return r
}

// An explainedDemo is a running demo and a file with its config dump.
type explainedDemo struct {
	t                    *testing.T
	traffic, admin, dump string
}

func startExplainedDemo(t *testing.T, manifests string) *explainedDemo {
	dir := t.TempDir()
	testutil.WriteFile(t, filepath.Join(dir, "mesh.yaml"), manifests)
	out := startCommand(t, "demo", "--listen", "127.0.0.1:0", "-f", filepath.Join(dir, "mesh.yaml"))
	d := &explainedDemo{
		t:       t,
		traffic: strings.TrimSuffix(awaitURL(t, out, "  listen   "), "/"),
		admin:   strings.TrimSuffix(awaitURL(t, out, "top --admin "), "/"),
		dump:    filepath.Join(dir, "dump.json"),
	}
	testutil.WriteFile(t, d.dump, string(d.get("/config_dump")))
	return d
}

func (d *explainedDemo) do(r *http.Request) (status int, body []byte) {
	response, err := http.DefaultClient.Do(r)
	testutil.NoError(d.t, err)
	defer func() { _ = response.Body.Close() }()
	return response.StatusCode, testutil.Must(io.ReadAll(response.Body))
}

func (d *explainedDemo) get(path string) []byte {
	_, body := d.do(testutil.Must(http.NewRequest(http.MethodGet, d.admin+path, http.NoBody)))
	return body
}

// awaitOffer returns the arguments that the proxy offers for the latest denial, once
// that is the wanted one.
func (d *explainedDemo) awaitOffer(isWanted func(*tap.Request) bool) (args string) {
	testutil.WaitFor(d.t, "the denial in /recent", func() bool {
		var recent admin.RecentResponse
		testutil.NoError(d.t, json.Unmarshal(d.get("/recent?last=1"), &recent))
		if len(recent.Requests) == 0 {
			return false
		}
		args = recent.Requests[0].Explain
		return isWanted(recent.Requests[0].Request)
	})
	return args
}

// explain runs the command with the arguments that a shell reads from offered.
func (d *explainedDemo) explain(offered string) (output string, code int) {
	words := testutil.Must(exec.CommandContext(d.t.Context(), "sh", "-c", `printf '%s\n' `+offered).Output())
	args := strings.Split(strings.TrimSpace(string(words)), "\n")
	return runCommand(d.t, append([]string{"authz", "explain", "-f", d.dump}, args...)...)
}

// TestOfferedExplainNeverContradictsProxy denies requests by each kind of condition,
// and runs the command that the admin UI and tap offer.
func TestOfferedExplainNeverContradictsProxy(t *testing.T) {
	manifests, services := meshOfConditions()
	d := startExplainedDemo(t, manifests)
	random := rand.New(rand.NewPCG(1, 2))
	denialsPerService := 4
	if testing.Short() {
		denialsPerService = 1
	}
	explained, asked := 0, 0
	for _, service := range services {
		for tries, denials := 0, 0; tries < 30 && denials < denialsPerService; tries++ {
			r := randomRequest(random, d.traffic, service)
			id := fmt.Sprint(service, "-", tries)
			r.Header.Set("X-Request-Id", id)
			if status, _ := d.do(r); status != http.StatusForbidden {
				continue
			}
			denials++
			offered := d.awaitOffer(func(r *tap.Request) bool { return r.ID == id })
			if offered == "" || strings.Contains(offered, "SECRET") {
				t.Fatalf("%s %.80s: the offered arguments are %q, want some without a secret", id, r.URL, offered)
			}
			switch text, code := d.explain(offered); {
			case code == 1 && strings.HasPrefix(text, "DENY") && !strings.Contains(text, "401"):
				explained++
			case code == 2 && strings.Contains(text, "replace (redacted) with"):
				asked++
			default:
				t.Errorf("%s %.80s: explain %.400s exits with %d:\n%.600s", id, r.URL, offered, code, text)
			}
		}
	}
	t.Logf("%d denials were explained, and %d need a value", explained, asked)
	if explained < 3*asked || asked == 0 {
		t.Errorf("%d denials were explained and %d need a value, want mostly the former", explained, asked)
	}
}

func TestOfferedExplainOfConnections(t *testing.T) {
	const manifests = `
{apiVersion: v1, kind: Service, metadata: {name: db}, spec: {ports: [{name: tcp, port: 5432}, {name: tls, port: 443}]}}
---
{apiVersion: security.istio.io/v1, kind: AuthorizationPolicy, metadata: {name: db}, spec: {
  targetRefs: [{kind: Service, group: "", name: db}], action: DENY,
  rules: [{to: [{operation: {ports: ["5432"]}}]}, {when: [{key: connection.sni, notValues: [other.example]}]}]}}
`
	d := startExplainedDemo(t, manifests)
	for _, port := range []uint16{5432, 443} {
		r := testutil.Must(http.NewRequest(http.MethodGet, d.traffic, http.NoBody))
		r.Header.Set("X-Demo-To", fmt.Sprint("db:", port))
		d.do(r)
		offered := d.awaitOffer(func(r *tap.Request) bool { return r.Port == port })
		if text, code := d.explain(offered); code != 1 || !strings.HasPrefix(text, "DENY") {
			t.Errorf("explain %s exits with %d:\n%s", offered, code, text)
		}
	}
}
