//go:build envoy

package paths

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"

	rbacfilter "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/rbac/v3"
	"google.golang.org/protobuf/encoding/protojson"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/rbac"
	"github.com/gowaypoint/gowaypoint/e2e/internal/sidebyside"
	"github.com/gowaypoint/gowaypoint/e2e/internal/testmesh"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func TestMain(m *testing.M) { sidebyside.Main(m) }

const spellings = `/admin/users //admin/users /admin//users /%2fadmin/users /admin%2Fusers /;/admin/users /admin;x/users
	/admin/users;x /admin/users/ /ADMIN/users /admin%5cusers /%61dmin/users /admin/users%20 /admin/users.
	/admin/users%3fx /public/page /public/a%2Fb /public/a//b /public/Page/ /public/cart;jsessionid=1
	/public/..%2fpublic/page /public/..%2fadmin/users
	/public/%2e%2e;/admin/users /public/..;/admin/users /public//../admin/users /PUBLIC/page /other
	/a.css /admin/users;.css /theme;v=2/a.css /users/7 /users/7;v=1 /users/7%2Ftokens /users/;v=1`

// TestProxiesDifferOnlyInReadings expects Envoy to make the evaluator's plain decision, and
// gowaypoint the one with readings. Both must forward the same path.
func TestProxiesDifferOnlyInReadings(t *testing.T) {
	const (
		admin     = `{"url_path": {"path": {"exact": "/admin/users"}}}`
		public    = `{"url_path": {"path": {"prefix": "/public/"}}}`
		wildcards = `{"url_path": {"path": {"suffix": ".css"}}}, {"url_path": {"path": {"safe_regex": {"regex": "/users/[^/]+"}}}}`
		adminHost = `{"header": {"name": ":authority", "string_match": {"exact": "admin.example", "ignore_case": true}}}`
	)
	for _, c := range []struct{ name, action, permission string }{
		{"DENY", "DENY", admin + "," + adminHost},
		{"DENY with notPaths", "DENY", `{"not_rule": ` + public + `}`},
		{"ALLOW", "ALLOW", public},
		{"ALLOW with wildcards", "ALLOW", wildcards},
		{"ALLOW with notPaths", "ALLOW", `{"not_rule": {"or_rules": {"rules": [` + admin + "," + adminHost + `]}}}`},
	} {
		t.Run(c.name, func(t *testing.T) {
			config := fmt.Sprintf(`{"rules": {"action": %q, "policies": {"p": {"permissions": [%s], "principals": [{"any": true}]}}}}`,
				c.action, c.permission)
			var message rbacfilter.RBAC
			testutil.NoError(t, protojson.Unmarshal([]byte(config), &message))
			policies := testutil.Must(rbac.FromHTTP(&message)).Enforced
			lab := sidebyside.Start(t, sidebyside.Options{
				ServeTunnel:   echoPath,
				EditResources: func(_ *sidebyside.ProxyUnderTest, r *testmesh.XDSResources) { addFilter(t, r, config) },
			})
			envoy := lab.Envoy.Client().NewHTTPClient(sidebyside.ServiceAuthority, false)
			waypoint := lab.Waypoint.Client().NewHTTPClient(sidebyside.ServiceAuthority, false)
			differences := 0
			for _, host := range []string{"www.example:8080", "admin.example", "admin.example:8080", "admin.example."} {
				for path := range strings.FieldsSeq(spellings) {
					r := &authz.Request{HTTP: true, Method: http.MethodGet, Authority: host, Path: path}
					byEnvoy := get(t, envoy, host, path)
					if allowed := policies.Decide(r).Allowed; allowed != (byEnvoy != denied) {
						t.Errorf("%s%s: Envoy gives %q, but the evaluator's decision is %t", host, path, byEnvoy, allowed)
					}
					want := byEnvoy
					r.CheckReadings = true
					if policies.Decide(r).Reading != nil {
						want = denied
						differences++
					}
					if got := get(t, waypoint, host, path); got != want {
						t.Errorf("%s%s: gowaypoint gives %q, want %q", host, path, got, want)
					}
				}
			}
			if differences == 0 {
				t.Error("no request has a denied reading, so the test shows nothing")
			}
		})
	}
}

func addFilter(t *testing.T, r *testmesh.XDSResources, config string) {
	typed := map[string]any{"@type": "type.googleapis.com/envoy.extensions.filters.http.rbac.v3.RBAC"}
	testutil.NoError(t, json.Unmarshal([]byte(config), &typed))
	hcm := sidebyside.QuietHCM(r)
	hcm["normalize_path"] = true
	filters := hcm["http_filters"].([]any)
	hcm["http_filters"] = slices.Insert(filters, len(filters)-1, any(map[string]any{"name": "rbac", "typed_config": typed}))
}

func echoPath(_ *sidebyside.ProxyUnderTest, c *sidebyside.Conn) {
	c.ServeHTTP1(func(r *http.Request) bool {
		_, err := fmt.Fprintf(c, "HTTP/1.1 200 OK\r\ncontent-length: %d\r\n\r\n%s", len(r.RequestURI), r.RequestURI)
		return err == nil
	})
}

const denied = "RBAC: access denied"

// get returns the body of the response, which is the forwarded path or [denied].
func get(t *testing.T, client *http.Client, host, path string) string {
	t.Helper()
	request := testutil.Must(http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+host+path, http.NoBody))
	response, err := client.Do(request)
	testutil.NoError(t, err)
	defer func() { _ = response.Body.Close() }()
	return string(testutil.Must(io.ReadAll(response.Body)))
}
