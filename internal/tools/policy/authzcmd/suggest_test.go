package authzcmd

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// A trafficGenerator generates random requests from a few clients to a few
// Services. The requests follow regular patterns with random IDs in their
// paths.
type trafficGenerator struct{ *rand.Rand }

type loggedRequest struct{ client, service, method, path string }

func (r loggedRequest) logLine() string {
	return fmt.Sprintf(
		`{"method":%q,"path":%q,"authority":%q,"response_code":200,"upstream_cluster":"inbound-vip|80|http|%s.shop.svc.cluster.local","principal":"spiffe://%s"}`+"\n",
		r.method, r.path, r.service, r.service, r.client)
}

func pickRandom[T any](g trafficGenerator, all ...T) T { return all[g.IntN(len(all))] }

func (g trafficGenerator) randomCall(patterns []loggedRequest) loggedRequest {
	r := patterns[g.IntN(len(patterns))]
	r.path = strings.ReplaceAll(r.path, "#", fmt.Sprint(g.IntN(100_000)))
	return r
}

func (g trafficGenerator) randomRequestPattern() loggedRequest {
	return loggedRequest{
		pickRandom(g, "cluster.local/ns/web/sa/front", "cluster.local/ns/jobs/sa/batch",
			"cluster.local/ns/shop/sa/cart"), pickRandom(g, "cart", "orders"),
		pickRandom(g, "GET", "GET", "POST", "DELETE"), pickRandom(g, "/", "/cart/#", "/cart/#/items/#", "/cart/export",
			"/health", "/orders/#", "/a.b/~c/$d", "/cart/"),
	}
}

// TestSuggestAllowsOnlyObservedTraffic verifies that suggested policies allow
// the frequent request patterns in a log and no others, and that check, lint
// and replay agree about those policies.
func TestSuggestAllowsOnlyObservedTraffic(t *testing.T) {
	t.Parallel()
	for seed := range uint64(sampleSize(2, 12)) {
		g := trafficGenerator{rand.New(rand.NewPCG(seed, 1))}
		patterns := make([]loggedRequest, 1+g.IntN(8))
		for i := range patterns {
			patterns[i] = g.randomRequestPattern()
		}
		var log strings.Builder
		for range 400 {
			log.WriteString(g.randomCall(patterns).logLine())
		}
		odd := loggedRequest{"cluster.local/ns/web/sa/stranger", patterns[0].service, "PATCH", "/admin"}
		log.WriteString(odd.logLine())

		dir := t.TempDir()
		file := func(name, text string) string {
			name = filepath.Join(dir, name)
			testutil.WriteFile(t, name, text)
			return name
		}
		access := file("access.log", log.String())
		out, code := runAuthz(t, "suggest", "--least", "3", access)
		if code != 0 {
			t.Fatalf("seed %d: exit code of suggest = %d, want 0:\n%s", seed, code, out)
		}
		policies := file("seen.yaml", out)
		if found, code := runAuthz(t, "lint", policies); code != 0 {
			t.Errorf("seed %d: lint rejects the suggested policies:\n%s%s", seed, found, out)
		}
		if !strings.Contains(out, "#   1 request: PATCH /admin from cluster.local/ns/web/sa/stranger") {
			t.Errorf("seed %d: the output does not list the rare request:\n%s", seed, out)
		}
		replayed, _ := runAuthz(t, "replay", "-f", policies, access)
		if !strings.Contains(replayed, "401 requests: 400 allowed, 1 denied") {
			t.Errorf("seed %d: replay printed:\n%s\nwant 400 allowed and 1 denied with:\n%s", seed, replayed, out)
		}
		for range 12 {
			r, want := g.randomCall(patterns), 0
			if g.IntN(2) == 0 {
				if r = g.randomCall([]loggedRequest{g.randomRequestPattern()}); !matchesPattern(patterns, r) {
					want = 1
				}
			}
			args := []string{
				"check", "-f", policies, "--for", "Service/shop/" + r.service, "--source", r.client, "--method",
				r.method, "--path", r.path, "--port", "80", "--host", r.service,
			}
			checkOutput, code := runAuthz(t, args...)
			if code != want && strings.Contains(out, "name: "+r.service+"\n") {
				t.Errorf("seed %d: %+v: exit code %d, want %d\n%s%s", seed, r, code, want, checkOutput, out)
			}
			_, replayed := runAuthz(t, "replay", "-f", policies, file("one.log", r.logLine()))
			if replayed != code && strings.Contains(out, "name: "+r.service+"\n") {
				t.Errorf("seed %d: %+v: exit status of replay = %d, want that of check, %d", seed, r, replayed, code)
			}
		}
	}
}

// matchesPattern reports whether r matches one of the request patterns.
func matchesPattern(patterns []loggedRequest, r loggedRequest) bool {
	for _, h := range patterns {
		want, got := strings.Split(h.path, "/"), strings.Split(r.path, "/")
		same := len(want) == len(got) && h.client == r.client && h.service == r.service && h.method == r.method
		for i := 0; same && i < len(want); i++ {
			same = want[i] == got[i] || (want[i] == "#" && strings.Trim(got[i], "0123456789") == "")
		}
		if same {
			return true
		}
	}
	return false
}

// runAuthz runs "waypoint authz" with args and returns its standard output,
// followed by any error message, and its exit code.
func runAuthz(t *testing.T, args ...string) (string, int) {
	t.Helper()
	var out, problems bytes.Buffer
	c := Command()
	c.SetArgs(args)
	c.SetOut(&out)
	c.SetErr(&problems)
	c.SilenceErrors = true
	c.SilenceUsage = true
	err := c.Execute()
	var code exitStatus
	switch {
	case errors.As(err, &code):
		return out.String(), int(code)
	case err != nil:
		return fmt.Sprint(out.String(), err), 2
	}
	return out.String(), 0
}

// TestReplayInfersWaypointIdentity verifies that a log in Istio's default
// format, which has no client identities, can be replayed against a pod policy
// that allows only the waypoint. Behind a waypoint, the pods' proxies always
// see the waypoint as the client.
func TestReplayInfersWaypointIdentity(t *testing.T) {
	dir := t.TempDir()
	mesh, log := filepath.Join(dir, "mesh.yaml"), filepath.Join(dir, "access.log")
	const line = `[2026-12-20T09:00:01.154Z] "GET /cart HTTP/1.1" 200 - via_upstream - "-" 0 12 3 2 "-" "curl/8.0" "9d0c1c1e" "cart:80" "10.244.1.9:8080" inbound-vip|80|http|cart.shop.svc.cluster.local; envoy://connect_originate/ 10.96.0.5:80 10.244.2.3:51034 - default`
	err := errors.Join(os.WriteFile(mesh, []byte(waypointMeshYAML+allowOnlyWaypointYAML), 0o600),
		os.WriteFile(log, []byte(line), 0o600))
	testutil.NoError(t, err)
	out, code := runAuthz(t, "replay", "-f", mesh, log)
	if code != exitOK || !strings.Contains(out, "1 request: 1 allowed") {
		t.Errorf("exit code = %d, want 0 and one allowed request; output: %s", code, out)
	}
}

func TestSuggestNamesOpenServices(t *testing.T) {
	const (
		call = `{"format":"gowaypoint.calls/v1","kind":"call","source":"` + frontPrincipal + `","namespace":"shop",` +
			`"service":"cart.shop.svc.cluster.local","count":2,`
		atWaypoint = call + `"reporter":"waypoint","protocol":"http"}`
		atPods     = call + `"reporter":"destination","protocol":"tcp"}`
		suggest    = "suggest -f m.yaml calls"
		onSecond   = `targetRefs: [{kind: Service, group: "", name: cart-v1}]`
		onGateway  = "targetRefs: [{kind: Gateway, group: gateway.networking.k8s.io, name: waypoint}]"
		secondOpen = "Service/shop/cart-v1 gets no policy for its callers, and stays open"
	)
	second := func(labels, spec string) string {
		return objectYAML("v1", "Service", "cart-v1", labels, spec+"ports: [{name: http, port: 80, targetPort: 8080}]")
	}
	samePods := second("", "selector: {app: cart}, ")
	input := func(calls string, objects ...string) map[string]string {
		objects = append(objects, shopNamespaceYAML(useWaypointLabels), serviceYAML("cart", ""))
		return mergeFiles(filesFromManifests(objects...), map[string]string{"calls": calls})
	}
	runCommandCases(t, []commandCase{
		{"every Service was called", input(atWaypoint), suggest, exitOK, "!stays open"},
		{"a second Service for the pods", input(atWaypoint, samePods), suggest, exitOK, "# " + secondOpen},
		{"in a dry run", input(atWaypoint, samePods), suggest + " --dry-run", exitOK, "!shop/cart gets no policy"},
		{"other pods", input(atWaypoint, second("", "selector: {app: idle}, ")), suggest, exitOK, secondOpen},
		{"only the pods were called", input(atPods), suggest, exitOK, "Service/shop/cart gets no policy"},
		{
			"the pods' policy closes a headless Service",
			input(atWaypoint+"\n"+atPods, second("", "clusterIP: None, selector: {app: cart}, ")),
			suggest, exitOK, "!stays open",
		},
		{"an ALLOW policy", input(atWaypoint, samePods, policyYAML("p", onSecond)), suggest, exitOK, "!stays open"},
		{"a policy for the Gateway", input(atWaypoint, samePods, policyYAML("p", onGateway)), suggest, exitOK, "!stays open"},
		{"a replaced policy for every client", input(atWaypoint, policyYAML("p", cartTargetRef+onlyGet)), suggest, exitOK, "!stays open"},
		{"a policy for everybody's GET", input(atWaypoint, policyYAML("p", onGateway+onlyGet)), suggest, exitOK, "Service/shop/cart stays open"},
		{
			"a policy for everybody's POST to one path",
			input(atWaypoint, samePods, policyYAML("p", onSecond+", rules: [{to: [{operation: {methods: [POST], paths: [/order]}}]}]")),
			suggest, exitOK, secondOpen,
		},
		{
			"policies for tokens, addresses and another port",
			input(atWaypoint, samePods, policyYAML("p", onSecond+", rules: [{from: [{source: {requestPrincipals: ['*']}}]}, "+
				"{from: [{source: {ipBlocks: [192.0.2.0/24]}}]}, {to: [{operation: {ports: ['9090']}}]}]")),
			suggest, exitOK, "!stays open",
		},
		{
			"a DENY policy for one path",
			input(atWaypoint, samePods, policyYAML("p", onSecond+", action: DENY, rules: [{to: [{operation: {paths: [/admin]}}]}]")),
			suggest, exitOK, secondOpen,
		},
		{
			"a DENY policy for all other clients",
			input(atWaypoint, samePods, policyYAML("p", onSecond+", action: DENY, rules: [{from: [{source: {notNamespaces: [web]}}]}]")),
			suggest, exitOK, "!stays open",
		},
	})

	t.Chdir(t.TempDir())
	for name, text := range input(atWaypoint, samePods) {
		testutil.WriteFile(t, name, text)
	}
	if notes := runForStderr(strings.Fields(suggest + " -o json")...); !strings.Contains(notes, "warning: "+secondOpen) {
		t.Errorf("standard error does not name the open Service:\n%s", notes)
	}
}
