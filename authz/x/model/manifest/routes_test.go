package manifest

import (
	"testing"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestRouteRewriteMatchesEnvoy verifies that routes rewrite requests as Envoy
// does, since the next proxy evaluates the rewritten request.
func TestRouteRewriteMatchesEnvoy(t *testing.T) {
	const virtual = "apiVersion: networking.istio.io/v1\nkind: VirtualService\nmetadata: {name: r, namespace: " +
		"a}\nspec: {gateways: [g], hosts: [api.example.com], http: [{route: [{destination: {host: b}}], "
	const route = "apiVersion: gateway.networking.k8s.io/v1\nkind: HTTPRoute\nmetadata: {name: r, namespace: " +
		"a}\nspec: {parentRefs: [{name: g}], rules: [{backendRefs: [{name: b}], "
	for _, c := range []struct{ manifest, path, want string }{
		{virtual + "match: [{uri: {prefix: /v1}}], rewrite: {uri: /}}]}", "/v1/a?b=/v1", "//a?b=/v1"},
		{virtual + "match: [{uri: {prefix: /v1/}}], rewrite: {uri: /}}]}", "/v1/a", "/a"},
		{virtual + "match: [{uri: {prefix: /v1}}], rewrite: {uri: /}}]}", "/v2/a", "/v2/a"},
		{virtual + "match: [{uri: {prefix: /V1}, ignoreUriCase: true}], rewrite: {uri: /w}}]}", "/v1/a", "/w/a"},
		{virtual + "match: [{uri: {exact: /v1}}], rewrite: {uri: /w}}]}", "/v1", "/w"},
		{virtual + "match: [{uri: {regex: /v./.*}}], rewrite: {uri: /w}}]}", "/v1/a", "/w"},
		{virtual + "rewrite: {uri: /w/}}]}", "/a/b", "/w/a/b"},
		{virtual + `rewrite: {uriRegexRewrite: {match: "^/v(.)/", rewrite: "/\\1/"}}}]}`, "/v1/a", "/1/a"},
		{virtual + `rewrite: {uriRegexRewrite: {match: "(", rewrite: "/"}}}]}`, "/v1/a", "/v1/a"},
		{
			route + "matches: [{path: {value: /v1}}], filters: [{type: URLRewrite, urlRewrite: {path: " +
				"{replacePrefixMatch: /}}}]}]}", "/v1/a", "/a",
		},
		{
			route + "matches: [{path: {value: /v1}}], filters: [{type: URLRewrite, urlRewrite: {path: " +
				"{replacePrefixMatch: /}}}]}]}", "/v1", "/",
		},
		{
			route + "matches: [{path: {value: /v1}}], filters: [{type: URLRewrite, urlRewrite: {path: " +
				"{replacePrefixMatch: /}}}]}]}", "/v10", "/v10",
		},
		{route + "filters: [{type: URLRewrite, urlRewrite: {path: {replaceFullPath: /all}}}]}]}", "/v1?x", "/all?x"},
		{
			route + "matches: [{path: {value: /v1}}], filters: [{type: URLRewrite, urlRewrite: {path: " +
				"{replacePrefixMatch: /w}}}]}]}", "/v1", "/w",
		},
		{
			route + "matches: [{path: {value: /v1}}], filters: [{type: URLRewrite, urlRewrite: {path: " +
				"{replacePrefixMatch: /w}}}]}]}", "/v1/", "/w/",
		},
		{virtual + `match: [{uri: {regex: "/a|/ab"}}], rewrite: {uri: /w}}]}`, "/ab", "/w"},
		// Headers and query parameters are also match conditions.
		{virtual + "match: [{headers: {x-team: {exact: a}}}], rewrite: {uri: /w/}}]}", "/a", "/w/a"},
		{virtual + "match: [{headers: {x-team: {exact: b}}}], rewrite: {uri: /w/}}]}", "/a", "/a"},
		{virtual + "match: [{withoutHeaders: {x-team: {}}}], rewrite: {uri: /w/}}]}", "/a", "/a"},
		{virtual + "match: [{queryParams: {v: {exact: x}}}], rewrite: {uri: /w/}}]}", "/a?v=y", "/a?v=y"},
		{
			route + "matches: [{headers: [{name: x-team, value: b}]}], filters: [{type: URLRewrite, urlRewrite: " +
				"{path: {replaceFullPath: /all}}}]}]}", "/a", "/a",
		},
		// The first matching rule of a VirtualService wins, as does the most
		// specific rule of an HTTPRoute, even if that rule rewrites nothing.
		{
			virtual + "match: [{uri: {prefix: /v1/admin}}]}, {route: [{destination: {host: b}}], rewrite: " +
				"{uri: /w/}}]}", "/v1/admin", "/v1/admin",
		},
		{
			virtual + "match: [{uri: {prefix: /v1/admin}}]}, {route: [{destination: {host: b}}], rewrite: " +
				"{uri: /w/}}]}", "/v1/a", "/w/v1/a",
		},
		// An empty replacement removes the prefix, and "+" is not a space.
		{
			route + "matches: [{path: {value: /v1}, queryParams: [{name: v, value: a+b}]}], filters: [{type: " +
				"URLRewrite, urlRewrite: {path: {replacePrefixMatch: ''}}}]}]}", "/v1/a?v=a+b", "/a?v=a+b",
		},
		{
			route + "filters: [{type: URLRewrite, urlRewrite: {path: {replaceFullPath: /all}}}]}, {matches: " +
				"[{path: {value: /admin}}]}]}", "/admin/a", "/admin/a",
		},
		{
			route + "}, {backendRefs: [{name: b}], matches: [{path: {value: /a}}], filters: [{type: URLRewrite, " +
				"urlRewrite: {path: {replaceFullPath: /all}}}]}]}", "/a", "/all",
		},
	} {
		set, err := Read([]SourceFile{{Name: "r.yaml", Data: []byte(c.manifest)}}, Options{})
		testutil.NoError(t, err)
		got := c.path
		q := query.Query{Host: "api.example.com", Path: c.path, Headers: []query.Header{{Name: "X-Team", Value: "a"}}}
		for _, v := range set.GatewayHosts(istio.Object{Kind: "Service", Namespace: "a", Name: "b"}) {
			got = v.Select(&q).Apply(q).Path
		}
		if got != c.want {
			t.Errorf("%s: %s becomes %s, want %s", c.manifest, c.path, got, c.want)
		}
	}
}
