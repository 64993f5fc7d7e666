//go:build envoy

package differential

import (
	"context"
	"slices"
	"strings"
	"testing"

	rbacv3 "github.com/envoyproxy/go-control-plane/envoy/config/rbac/v3"
	routev3 "github.com/envoyproxy/go-control-plane/envoy/config/route/v3"

	"github.com/gowaypoint/gowaypoint/e2e/policy/differential/oracle"
	"github.com/gowaypoint/gowaypoint/e2e/policy/differential/pair"
	"github.com/gowaypoint/gowaypoint/e2e/policy/differential/reference"
	"github.com/gowaypoint/gowaypoint/internal/shared/httpsyntax"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// nonInlineHeaders lists request headers whose repeated lines Envoy does not
// join, although one might expect it to.
var nonInlineHeaders = strings.Fields("accept-language cookie forwarded from host-x max-forwards " +
	"proxy-authorization range x-real-ip x-b3-traceid traceparent " +
	"tracestate baggage access-control-allow-origin grpc-status x-envoy-peer-metadata date server set-cookie " +
	"location etag vary x-envoy-original-dst-host " +
	"sec-websocket-key x-amzn-trace-id x-cloud-trace-context x-ot-span-context x-envoy-original-method x-a")

// TestInlineHeadersMatchEnvoy sends repeated request headers to a real Envoy.
// It verifies that package authz and the reference evaluator in package oracle
// both predict which headers Envoy joins into one line.
func TestInlineHeadersMatchEnvoy(t *testing.T) {
	names := slices.Concat(oracle.InlineHeaders, nonInlineHeaders)
	var sets []*pair.ChainPolicies
	var queries []reference.Query
	for i, name := range names {
		comma := &rbacv3.Principal{Identifier: &rbacv3.Principal_Header{Header: &routev3.HeaderMatcher{
			Name:                 name,
			HeaderMatchSpecifier: &routev3.HeaderMatcher_ContainsMatch{ContainsMatch: ","},
		}}}
		sets = append(sets, &pair.ChainPolicies{
			Filters: []pair.RBACFilter{{Rules: &rbacv3.RBAC{Policies: map[string]*rbacv3.Policy{
				"p": {
					Permissions: []*rbacv3.Permission{{Rule: &rbacv3.Permission_Any{Any: true}}},
					Principals:  []*rbacv3.Principal{comma},
				},
			}}}},
		})
		lines := []pair.HeaderLine{{Name: name, Value: "1"}, {Name: name, Value: "2"}}
		queries = append(queries, reference.Query{
			PolicySet: i,
			Request: &pair.Request{
				IsHTTP:        true,
				Method:        "GET",
				RequestTarget: "/",
				Host:          "h",
				HeaderLines:   lines,
			},
		})
	}
	e, ctx := sharedEnvoy(t), context.Background()
	testutil.NoError(t, e.LoadPolicySets(ctx, sets))
	err := e.RunQueries(ctx, newPlaintextConnSettings("base"), queries,
		func(q reference.Query, reply *reference.Reply) {
			name := names[q.PolicySet]
			if reason := reply.MalformedReason(); reason != "" {
				t.Errorf("header %s: Envoy's reply is malformed: %s", name, reason)
				return
			}
			outcome, err := reply.Outcome()
			if err != nil {
				t.Error(err)
			}
			want := slices.Contains(oracle.InlineHeaders, name)
			if outcome.Allowed != want || httpsyntax.OneLine(name) != want {
				t.Errorf("%s: inline in Envoy = %v and in authz = %v, want %v",
					name, outcome.Allowed, httpsyntax.OneLine(name), want)
			}
		})
	testutil.NoError(t, err)
}
