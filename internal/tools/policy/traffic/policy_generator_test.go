package traffic_test

import (
	"fmt"
	"strconv"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/tools/policy/traffic"
)

// TestGeneratorSkipsPathsOverLimit feeds the policy generator a log with more
// distinct paths than it can store. The extra paths must be counted as skipped,
// and the log must be read in linear time. In particular, the generator must
// not try to merge its stored paths into wildcards again for every extra entry.
func TestGeneratorSkipsPathsOverLimit(t *testing.T) {
	if testing.Short() {
		t.Skip("reaching the limit takes several seconds")
	}
	const pages = 230_000
	var log strings.Builder
	for i := range pages {
		fmt.Fprintf(&log,
			`{"method":"GET","path":"/%s","response_code":200,"upstream_cluster":"inbound-vip|80|http|web.shop.svc.cluster.local","downstream_peer_uri_san":"spiffe://cluster.local/ns/a/sa/b"}`+"\n", strings.Map(func(c rune) rune { return c - '0' + 'g' }, strconv.Itoa(i)))
	}
	r, err := traffic.NewLogReader(traffic.LogReaderOptions{})
	testutil.NoError(t, err)
	pg := &traffic.PolicyGenerator{}
	testutil.NoError(t, r.Read("access.log", strings.NewReader(log.String()), pg.Add))
	left := 0
	for _, n := range pg.SkippedByReason {
		left += n
	}
	if left == 0 || left >= pages/2 {
		t.Errorf("skipped %d of %d requests (%v), want some but fewer than half", left, pages, pg.SkippedByReason)
	}
}

// TestGeneratedPolicyTargetsEnforcingProxyNotLoggingProxy verifies that a
// policy is generated for the proxy that will enforce it in the mesh,
// regardless of which proxy wrote the log.
func TestGeneratedPolicyTargetsEnforcingProxyNotLoggingProxy(t *testing.T) {
	const service = "apiVersion: v1\nkind: Service\nmetadata: {name: cart, namespace: shop}\nspec: {selector: " +
		"{app.kubernetes.io/name: cart}, ports: [{name: http, port: 80}]}\n---\napiVersion: v1\nkind: " +
		"Namespace\nmetadata: {name: shop, labels: {%s}}\n"
	for labels, want := range map[string]string{
		"istio.io/dataplane-mode: ambient, istio.io/use-waypoint: waypoint": "targetRefs:",
		"istio-injection: enabled": "app.kubernetes.io/name: cart\n  rules:\n  # 9 requests from 1 " +
			"client\n  - from:\n    - source:\n        principals:\n        - cluster.local/ns/a/sa/b\n    to:",
		"istio.io/dataplane-mode: ambient": "principals:\n        - cluster.local/ns/a/sa/b\n    to:\n    - " +
			"operation: # 9 requests\n        ports:\n        - \"80\"\n$",
	} {
		set, err := manifest.Read([]manifest.SourceFile{{Name: "mesh.yaml", Data: fmt.Appendf(nil, service, labels)}},
			manifest.Options{})
		testutil.NoError(t, err)
		all, _ := readLog(t, traffic.LogReaderOptions{},
			strings.Repeat(
				`{"method":"GET","path":"/a","response_code":200,"upstream_cluster":"inbound-vip|80|http|cart.shop.svc.cluster.local","downstream_peer_uri_san":"spiffe://cluster.local/ns/a/sa/b"}`+"\n", 9))
		pg := traffic.PolicyGenerator{Mesh: set}
		for i := range all {
			pg.Add(&all[i])
		}
		policies := pg.Policies()
		var text strings.Builder
		testutil.NoError(t, traffic.WriteYAML(&text, policies, nil))
		if !strings.Contains(text.String()+"$", want) {
			t.Errorf("with labels %s, the policy is\n%s\nwant it to contain %q", labels, text.String(), want)
		}
	}
}

// TestSkipReasonsAreFrozen pins the keys of "leftOut" and "leftOutByCode" in the
// JSON output of "waypoint authz suggest".
func TestSkipReasonsAreFrozen(t *testing.T) {
	for reason, code := range map[string]string{
		"the request was rejected or denied when it was logged (400, 401, 403, 404 or 405)":                         "rejected",
		"the log does not identify a destination Service; specify it with --for":                                    "no-service",
		"the client had no identity, so a rule for that client would allow all clients":                             "no-identity",
		"the entry is from the client's proxy, which does not log its own identity; use the destination's log":      "client-side-log",
		"the path, method or client cannot be expressed in a policy":                                                "not-expressible",
		"the destination is an external host or a pod; pass its ServiceEntry, or its Service and workload, with -f": "unknown-destination",
		"the log has no client identity, and ztunnel cannot enforce rules on methods and paths":                     "no-identity-at-ztunnel",
		"too many distinct paths": "too-many-paths",
	} {
		g := traffic.PolicyGenerator{SkippedByReason: map[string]int{reason: 2}}
		if got := g.SkippedByCode(); got[code] != 2 {
			t.Errorf("SkippedByCode for %q = %v, want %s: 2", reason, got, code)
		}
	}
}
