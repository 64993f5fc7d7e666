//go:build envoy

package differential

import (
	"context"
	"fmt"
	"net/netip"
	"strings"
	"testing"

	rbacv3 "github.com/envoyproxy/go-control-plane/envoy/config/rbac/v3"

	"github.com/gowaypoint/gowaypoint/e2e/policy/differential/pair"
	"github.com/gowaypoint/gowaypoint/e2e/policy/differential/reference"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// normalizationModes maps listener names to Istio's four pathNormalization
// settings.
var normalizationModes = map[string]string{
	"none": "NONE", "base": "BASE", "merge": "MERGE_SLASHES", "decode": "DECODE_AND_MERGE_SLASHES",
}

// TestPathNormalizationMatchesEnvoy verifies that authz/pathnorm produces the
// same path that Envoy's filters see, in each of Istio's normalization modes.
func TestPathNormalizationMatchesEnvoy(t *testing.T) {
	ctx := context.Background()
	e := sharedEnvoy(t)
	nothing := &pair.ChainPolicies{Filters: []pair.RBACFilter{{Rules: &rbacv3.RBAC{Action: rbacv3.RBAC_DENY}}}}
	testutil.NoError(t, e.LoadPolicySets(ctx, []*pair.ChainPolicies{nothing}))
	loopback := netip.MustParseAddr("127.0.0.1")
	for i := range pair.EnvoyListeners {
		l := &pair.EnvoyListeners[i]
		mode, ok := normalizationModes[l.Name]
		if !ok {
			continue
		}
		t.Run(mode, func(t *testing.T) {
			c := &pair.ConnSettings{Listener: l, Source: loopback, Destination: loopback}
			var queries []reference.Query
			for _, target := range pathTestTargets() {
				queries = append(queries, reference.Query{
					Request: &pair.Request{IsHTTP: true, Method: "GET", RequestTarget: target, Host: "h"},
				})
			}
			seen, rejected := 0, map[string]int{}
			err := e.RunQueries(ctx, c, queries, func(q reference.Query, reply *reference.Reply) {
				view, ok := q.Request.ToAuthzRequest(c, e.Port(l))
				reason := reply.MalformedReason()
				switch {
				case reason == "":
					seen++
					if !ok {
						t.Errorf("pathnorm rejected %q, want it accepted as by Envoy: %s",
							q.Request.RequestTarget, reply.DiffRequestAttributes(view))
					} else if mismatch := reply.DiffRequestAttributes(view); mismatch != "" {
						t.Errorf("target %q: Envoy and pathnorm disagree: %s", q.Request.RequestTarget, mismatch)
					}
				case strings.Contains(reason, "path_normalization_failed"):
					rejected[reason]++
					if ok {
						t.Errorf("Normalize(%q) = %q, want it rejected as by Envoy", q.Request.RequestTarget, view.Path)
					}
				default: // rejected by the parser in every mode
					rejected[reason]++
				}
			})
			testutil.NoError(t, err)
			t.Logf("%d paths were normalized identically; rejected: %v", seen, rejected)
			if seen < 2000 {
				t.Errorf("%d paths reached the filters, want at least 2000", seen)
			}
		})
	}
}

// pathTestTargets returns request targets that contain every byte, both
// literally and percent-encoded in upper and lower case, in each position where
// it may matter. It also returns all combinations of dots, slashes, escapes,
// parameters, fragments and queries.
func pathTestTargets() []string {
	var all []string
	for b := range 256 {
		for _, escape := range []string{"%%%02x", "%%%02X"} {
			s := fmt.Sprintf(escape, b)
			all = append(all, "/x"+s+"y", "/"+s, "/a/"+s+"/b", "/a"+s+"../b", "/%"+s, "/%4"+s, "/?"+s)
		}
		if b > 0x20 && b != 0x7f {
			all = append(all, "/x"+string([]byte{byte(b)})+"y")
		}
	}
	fragments := []string{
		"/", "//", ".", "..", "%2e", "%2E%2e", "a", "%2f", "%5C", `\`, ";", "%3b", "?", "#", "%", "%2",
		"%zz", "%25", "%00",
	}
	for _, a := range fragments {
		for _, b := range fragments {
			for _, c := range fragments {
				all = append(all, "/"+a+b+c, "/a/"+a+b+c+"/d")
			}
		}
	}
	return append(all, "/%/..%41", "/%/../bc%41", "/x%/../y%4%31", "/a/%/../..;/%%34e", "/a/..;x/b%2%36", "*",
		"/%252e%252e/", "/%252f", "/..;x/..;/b", "/a/../../../b", "/.../a", "/a?b/../c//d%2f#e", "/a/b/..?..", "/a b")
}
