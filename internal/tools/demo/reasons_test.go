package demo

import (
	"bytes"
	"context"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"

	securityv1 "istio.io/api/security/v1beta1"
)

func readReasonsManifest(t *testing.T, name string) map[string]string {
	t.Helper()
	text := testutil.ReadFile(t, "testdata/reasons/"+name+".yaml")
	return map[string]string{name + ".yaml": text}
}

// TestDemoPrintsUsefulReasons verifies the line for a request, and that the
// banner agrees with it.
func TestDemoPrintsUsefulReasons(t *testing.T) {
	for _, c := range []struct{ manifest, method, client, want, wantBanner string }{
		{
			"rule-per-client", "POST", "library/desk",
			`closest is library/desk rules[0]: method is "POST", expected "GET"` + "\n", "allowed  ",
		},
		{
			"health-check-first", "GET", "web/front",
			`rules[1]: source principal is "cluster.local/ns/web/sa/front", expected namespace "library"` + "\n",
			"allowed  ",
		},
		{"missing-token", "GET", "", "closest is library/loans rules[1]: the request has no token\n", "allowed  "},
		{"service-accounts", "GET", "library/desk", "allowed: ", "curl -H 'x-demo-as: library/desk'"},
		{"complete-mesh", "GET", "", "denied: ", "curl -H 'x-demo-as: web/default'"},
		{"tcp-deny", "GET", "", "denied: DENY policy library/no-writes rules[0] matches", "found no request to loans"},
	} {
		t.Run(c.manifest, func(t *testing.T) {
			d, _ := startWithManifests(t, testOptions(&bytes.Buffer{}), readReasonsManifest(t, c.manifest))
			seen := d.requestLog.subscribeToCompletedRequests()
			sendRequest(t, d, c.method, "/loans/1", map[string]string{clientSelectionHeader: c.client})
			if got := (<-seen).format(); !strings.Contains(got, c.want) {
				t.Errorf("the demo printed\n%swant it to contain %q", got, c.want)
			}
			var banner strings.Builder
			d.printBanner(&banner)
			if !strings.Contains(banner.String(), c.wantBanner) {
				t.Errorf("the banner is\n%swant it to contain %q", &banner, c.wantBanner)
			}
		})
	}
}

func TestDemoPrintsAllowedTCPConnection(t *testing.T) {
	files := readReasonsManifest(t, "tcp-deny")
	files["tcp-deny.yaml"] = strings.Replace(files["tcp-deny.yaml"], "methods: [DELETE]", `ports: ["1"]`, 1)
	d, _ := startWithManifests(t, testOptions(&bytes.Buffer{}), files)
	seen := d.requestLog.subscribeToCompletedRequests()
	sendRequest(t, d, "GET", "/hello", nil)
	if got := (<-seen).format(); !strings.Contains(got, "→ 200") || !strings.Contains(got, "is a TCP port") {
		t.Errorf("the demo printed\n%swant status 200 and a note on the TCP port", got)
	}
}

func TestDemoExplainsClientTimeout(t *testing.T) {
	ctx, giveUp := context.WithCancel(t.Context())
	defer giveUp()
	app := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		giveUp()
		<-r.Context().Done()
	}))
	t.Cleanup(app.Close)
	o := testOptions(&bytes.Buffer{})
	o.Backends = map[string]string{"helloworld": app.Listener.Addr().String()}
	d, _ := startWithManifests(t, o, nil)
	seen := d.requestLog.subscribeToCompletedRequests()
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+d.requestFrontend.addr()+"/hello", http.NoBody)
	testutil.NoError(t, err)
	if resp, err := http.DefaultClient.Do(r); err == nil {
		_ = resp.Body.Close()
		t.Fatalf("the request got status %d, want it canceled", resp.StatusCode)
	}
	if got := (<-seen).explain(); !strings.Contains(got, "client") || !strings.Contains(got, "helloworld") {
		t.Errorf("explanation = %q, want the waypoint's reason, with the client and the pod", got)
	}
}

func TestExampleTokenHasConfiguredIssuer(t *testing.T) {
	rules := []*securityv1.JWTRule{{Issuer: "first"}, {Issuer: "second"}}
	for issuer, want := range map[string]string{"x": "first", "second": "second"} {
		if got := withKnownIssuer(map[string]any{"iss": issuer}, rules)["iss"]; got != want {
			t.Errorf("issuer %q became %q, want %q", issuer, got, want)
		}
	}
}
