package ztun

import (
	"net/http"
	"net/netip"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/emptypb"
	"istio.io/istio/pkg/workloadapi"
	"istio.io/istio/pkg/workloadapi/security"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/hbonepeer"
)

// newPolicy returns a ztunnel authorization policy in the namespace "default".
// The policy matches a connection that satisfies at least one of the conditions
// in alternatives.
func newPolicy(action security.Action, scope security.Scope, alternatives ...*security.Match) *security.Authorization {
	return &security.Authorization{
		Namespace: "default",
		Scope:     scope,
		Action:    action,
		Groups:    []*security.Group{{Rules: []*security.Rules{{Matches: alternatives}}}},
	}
}

func exactMatch(s string) []*security.StringMatch {
	return []*security.StringMatch{{MatchType: &security.StringMatch_Exact{Exact: s}}}
}

func TestL4PoliciesAllowAndDenyClients(t *testing.T) {
	anyPrincipal := []*security.StringMatch{{MatchType: &security.StringMatch_Presence{Presence: &emptypb.Empty{}}}}
	front, other := "cluster.local/ns/web/sa/front", "cluster.local/ns/web/sa/other"
	for name, c := range map[string]struct {
		policies map[string]*security.Authorization
		// Each field is true if that client may connect. The plain client has
		// no identity.
		front, other, plain bool
	}{
		"none": {nil, true, true, true},
		"allow": {
			map[string]*security.Authorization{
				"a": newPolicy(security.Action_ALLOW, security.Scope_GLOBAL,
					&security.Match{Principals: exactMatch(front)}),
			}, true, false, false,
		},
		"deny": {
			map[string]*security.Authorization{
				"a": newPolicy(security.Action_DENY, security.Scope_NAMESPACE,
					&security.Match{Principals: exactMatch(front)}),
			}, false, true, true,
		},
		"strict": {
			map[string]*security.Authorization{
				"a": newPolicy(security.Action_DENY, security.Scope_GLOBAL,
					&security.Match{NotPrincipals: anyPrincipal}),
			}, true, true, false,
		},
		"selected": {
			map[string]*security.Authorization{
				"default/its": newPolicy(security.Action_DENY, security.Scope_WORKLOAD_SELECTOR,
					&security.Match{Principals: exactMatch(front)}),
			}, false, true, true,
		},
		"another's": {
			map[string]*security.Authorization{
				"default/not": newPolicy(security.Action_DENY, security.Scope_WORKLOAD_SELECTOR,
					&security.Match{Principals: exactMatch(front)}),
			}, true, true, true,
		},
		"nothing is left": {
			map[string]*security.Authorization{
				"a": newPolicy(security.Action_ALLOW, security.Scope_GLOBAL, &security.Match{}),
			}, false, false, false,
		},
		"no rules, allow": {
			map[string]*security.Authorization{"a": {Scope: security.Scope_GLOBAL}}, false, false, false,
		},
		"port and address": {
			map[string]*security.Authorization{
				"a": newPolicy(security.Action_ALLOW, security.Scope_GLOBAL, &security.Match{
					DestinationPorts: []uint32{80},
					SourceIps:        []*security.Address{{Address: []byte{10, 1, 0, 0}, Length: 16}},
				}),
			}, true, true, true,
		},
		"only another port": {
			map[string]*security.Authorization{
				"a": newPolicy(security.Action_ALLOW, security.Scope_GLOBAL,
					&security.Match{NotDestinationPorts: []uint32{80}}),
			}, false, false, false,
		},
	} {
		cs := MeshConfigStore{
			policies: c.policies,
			workloads: map[string]*workloadapi.Workload{
				"pod": {
					Namespace:             "default",
					Addresses:             [][]byte{podIP.AsSlice()},
					AuthorizationPolicies: []string{"default/its"},
				},
			},
		}
		for client, want := range map[string]bool{front: c.front, other: c.other, "": c.plain} {
			err := cs.authorize(ConnInfoForAuthz{client, netip.MustParseAddr("10.1.2.3"), netip.AddrPortFrom(podIP, 80)})
			if (err == nil) != want {
				t.Errorf("%s: authorize(%q) = %v, want allowed = %v", name, client, err, want)
			}
		}
	}
	if (&MeshConfigStore{}).authorize(ConnInfoForAuthz{Destination: netip.AddrPortFrom(podIP, 80)}) == nil {
		t.Error("authorize() for an unknown workload succeeded, want an error")
	}
}

// TestPolicyChangeClosesDeniedTunnel verifies that an open tunnel is closed
// when a new policy denies it, and that new tunnels are denied too.
func TestPolicyChangeClosesDeniedTunnel(t *testing.T) {
	c := newTestCA(t)
	s, app, hbone := startServer(t, c, func(http.ResponseWriter, *http.Request) {})
	p := newTestPool(t, c.issue(clientSPIFFEID), serverSPIFFEID, hbone)
	conn, err := p.Connect(t.Context(), app)
	testutil.NoError(t, err)
	s.MeshConfig.mu.Lock()
	s.MeshConfig.policies = map[string]*security.Authorization{
		"a": newPolicy(security.Action_DENY, security.Scope_GLOBAL,
			&security.Match{Principals: exactMatch("cluster.local/ns/default/sa/client")}),
	}
	s.MeshConfig.closeNewlyDeniedConns()
	s.MeshConfig.mu.Unlock()
	cut := make(chan error, 1)
	go func() {
		_, err := conn.Read(make([]byte, 1))
		cut <- err
	}()
	select {
	case err := <-cut:
		if err == nil {
			t.Error("Read() on the denied tunnel returned data, want an error")
		}
	case <-time.After(10 * time.Second):
		t.Error("the denied tunnel is still open after 10s, want it closed")
	}
	if _, err := p.Connect(t.Context(),
		app); err != hbonepeer.StatusError(http.StatusUnauthorized) { //nolint:errorlint // the error is not wrapped
		t.Errorf("Connect() for another tunnel = %v, want status 401", err)
	}
}
