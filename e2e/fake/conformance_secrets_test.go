package fake

import (
	"encoding/base64"
	"encoding/json"
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/e2e/internal/proxyproc"
	"github.com/gowaypoint/gowaypoint/internal/conformance"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestConformanceOfHiddenSecret verifies that only their number and signed tokens prove inline
// secrets, which the proxy's dump hides.
func TestConformanceOfHiddenSecret(t *testing.T) {
	t.Parallel()
	encode := func(secret string) string { return base64.RawURLEncoding.EncodeToString([]byte(secret)) }
	manifests := func(secrets []string) string {
		var keys []string
		for _, secret := range secrets {
			keys = append(keys, fmt.Sprintf(`{"kty": "oct", "alg": "HS256", "k": %q}`, encode(secret)))
		}
		const target = `targetRefs: [{kind: Service, group: "", name: vault}]`
		return fmt.Sprintf(`{apiVersion: v1, kind: Service, metadata: {name: vault, namespace: default},
  spec: {clusterIP: 10.97.0.1, selector: {app: none}, ports: [{name: http, port: 80}]}}
---
{apiVersion: security.istio.io/v1, kind: RequestAuthentication, metadata: {name: login, namespace: default},
  spec: {%s, jwtRules: [{issuer: login, audiences: [vault], fromCookies: [session],
    jwks: '{"keys": [%s]}'}]}}
---
{apiVersion: security.istio.io/v1, kind: AuthorizationPolicy, metadata: {name: read, namespace: default},
  spec: {%[1]s, rules: [{to: [{operation: {methods: [GET], paths: [/status]}}]}]}}
`, target, strings.Join(keys, ", "))
	}
	binary := testutil.Must(proxyproc.WaypointBinary(t.Context(), t.TempDir()))
	loaded := []string{"the old secret", "the loaded secret"}
	m := Start(t, Options{Manifests: manifests(loaded)})
	ca := prepareForConformance(t, m)
	admin := adminAddress(t, m)

	withPath := []string{"--path", "/status"}
	for _, c := range []struct {
		name           string
		secrets, flags []string
		want           conformance.RuleStatus
		reason         string
	}{
		{"no request is permitted", loaded, nil, conformance.RulesNotChecked, "the dump hides the secret"},
		{"the same secrets", loaded, withPath, conformance.RulesProved, ""},
		{"a rotated secret", []string{loaded[1], "the new secret"}, withPath, conformance.RulesNotChecked, "got status 401"},
		{"a revoked secret", loaded[1:], withPath, conformance.RulesDiffer, "other keys"},
	} {
		args := []string{
			"conformance", "-f", "-", "-o", "json", "--for", "Service/default/vault", "--from", "127.0.0.1", "--rate", "1000",
			"--waypoint", *m.hboneAddr.Load(), "--admin", admin, "--ca-cert", ca, "--ca-key", ca,
		}
		cmd := exec.CommandContext(t.Context(), binary, append(args, c.flags...)...)
		cmd.Stdin = strings.NewReader(baseManifests + "\n---\n" + manifests(c.secrets))
		cmd.Stderr = t.Output()
		out, err := cmd.Output()
		var report conformance.Report
		testutil.NoError(t, json.Unmarshal(out, &report))

		ports := report.Rules
		if len(ports) != 1 || ports[0].Status != c.want || !strings.Contains(ports[0].Reason, c.reason) {
			t.Errorf("%s: got %+v, want one port that is %s with the reason %q", c.name, report.Rules, c.want, c.reason)
		}
		if hasPassed := err == nil; hasPassed != (c.want == conformance.RulesProved) {
			t.Errorf("%s: the command ended with %v:\n%s", c.name, err, out)
		}
		if strings.Contains(string(out), "eyJ") || strings.Contains(string(out), encode(loaded[1])) {
			t.Errorf("%s: the report has a token or the secret:\n%s", c.name, out)
		}
	}
}

// prepareForConformance lets "waypoint conformance" send requests through the
// waypoint of m. It returns a file with the certificate and the key of the mesh's CA.
func prepareForConformance(t *testing.T, m *Mesh) string {
	if m.envoy != nil { // connect from the address that a port forward has
		route := exec.CommandContext(t.Context(), "ip", "route", "add", "local", waypointIP, "dev", "lo", "src", "127.0.0.1")
		testutil.NoError(t, route.Run())
	}
	ca := filepath.Join(t.TempDir(), "ca.pem")
	testutil.WriteFile(t, ca, string(m.ca.RootPEM)+string(testutil.Must(m.ca.KeyPEM())))
	return ca
}
