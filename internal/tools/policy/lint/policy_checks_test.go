package lint_test

import (
	"fmt"
	"strings"
	"testing"
)

// The findings in this file depend only on the policies and on MeshConfig.

func TestFindingsAboutValues(t *testing.T) {
	t.Parallel()
	paths := func(list string) string { return allow(to("paths: [" + list + "]")) }
	hosts := func(list string) string { return allow(to("hosts: [" + list + "]")) }
	principals := func(list string) string { return allow(from("principals: [" + list + "]")) }
	ranges := func(list string) string { return allow(when("destination.ip", "values: ["+list+"]")) }
	corp := meshConfig("trustDomain: corp")
	lintRun{silent: "wide-namespace wide-principal range-form"}.check(t, []findingsCase{
		{paths(`"/a/{*}/b", "/b/{**}", "/c/*", "/d-*", "*.js", /e, "/f:g/:1", /h//i`), ""},
		{paths(`"/*"`) + deny(to(`paths: ["/a*"]`)), ""},
		{allow(to(`notPaths: ["/a*"]`)), ""},
		{paths(`"/a*"`), "info path-prefix paths[0]"},
		{paths(`""`), "error invalid paths"},
		{paths(`'^/a\.js$'`), "error path-regex paths[0]: /a.js"},
		{paths(`"/a/(.*)"`), "error path-regex paths[0]: /a/*"},
		{paths(`"/[^/]+(/.*)?"`), "error path-regex paths[0]: /{*} and /{*}/{**}"},
		{paths(`"/[0-9]+/[^/]+", "/[^/]+/a.*"`), "error path-regex paths[0]; error path-regex paths[1]"},
		{paths(`"*/a/../b"`), "error path-not-normal paths[0]: */b"},
		{paths(`"a/../b#c"`), "error path-form paths[0]"},
		{meshConfig("pathNormalization: {normalization: MERGE_SLASHES}") + paths("/h//i"),
			"error path-not-normal paths[0]: /h/i"},
		{paths(`"/a/*/*", /a/, "/c/*"`), "error middle-wildcard paths[0]: /a/{*}/{**}"},
		{paths(`"a/*/b", "**"`), "error middle-wildcard paths[0]; error middle-wildcard paths[1]"},
		{allow(to(`notPaths: ["/a/*/b", "/a/*"]`)), "info duplicate-value notPaths[0]: remove it"},

		{hosts(`A.x, "a.x:80", b.x, "B.x:*", "c*", "d:80"`), ""},
		{hosts(`a.x, "a.x*"`), "info duplicate-value hosts[0]: remove it"},
		{hosts(`a.x, b.x, "c*"`), `warning host-port hosts: add "a.x:*", "b.x:*"`},
		{hosts(`"*.y", a.x`), "warning host-port hosts"},
		{hosts(`"*a.x:80"`), "warning wide-host hosts[0]: a.x:80 and *.a.x:80"},
		{hosts(`"*a*"`), "error middle-wildcard hosts[0]"},
		{shopPolicy("p", onIngress+rules(to("notHosts: [a.x]"))), `warning host-port notHosts: add "a.x:*"`},
		{shopPolicy("p", onGatewayNamed("edge")+rules(to("hosts: [a.x]"))), ""},

		{allow(to(`methods: ["g*", PROPFIND], ports: ["1", "65535"]`)), ""},
		{allow(to(`ports: ["65536", a]`)), "error port-form ports[0]; error port-form ports[1]"},
		{allow(when("request.headers[:method]", "values: [GET]")), "error header-name when[0].key"},
		{deny(when("request.headers[x]", "notValues: [10.0.0.1/0]")), ""},
		{deny(when("request.headers[Host]", `notValues: ["a:1"]`)), ""},
		{ranges(`"::/0", 0.0.0.0/0`) + deny(when("destination.ip", "values: [0.0.0.0/1]")), ""},
		{ranges(`10.0.0.1, "::/0"`), "info all-addresses when[0].values[1]"},
		{ranges(`"::/0"`), "info all-addresses when[0].values[0]"},
		{ranges(`0.0.0.0/0, "::/0"`), ""},
		{ranges("x, 10.0.0.0/8"), "error invalid when[0].values"},

		{principals(`"*/ns/a/sa/b", "a/ns/*", "b/*", "c/x/a*", "d/ns/a/sa/b*", "e/ns/a/*", f/ns/c/sa/b`), ""},
		{principals(`a/ns/A/sa/b, a/ns/a/sa/B`),
			"error principal-form principals[0]; error principal-form principals[1]"},
		{principals(`"system:serviceaccount:a"`), "error principal-form principals[0]"},
		{principals("x/ns/a/sa"), "error principal-form principals[0]"},
		{corp + principals(`"/ns/a/*"`), "error principal-form principals[0]: corp/ns/a/*"},
		{corp + principals(`corp/ns/a/sa/b, cluster.local/ns/b/sa/b, "cluster.local/ns/c/sa/*", "x*"`), ""},
		{corp + principals(`"other/*"`), "warning trust-domain principals[0]"},
		{allow(from(`namespaces: ["*"], requestPrincipals: ["*sub", "*/a"]`)), ""},
		{allow(from("namespaces: [x/a, ns/a/b]")), "error name-form namespaces[0]; error name-form namespaces[1]"},
		{allow(from("serviceAccounts: [a, a/b, a/b/c]")), "error name-form serviceAccounts[2]"},
		{allow(from("serviceAccounts: [A/b, a/B]")),
			"error name-form serviceAccounts[0]; error name-form serviceAccounts[1]"},
		{allow(from(`requestPrincipals: ["a*b"]`)), "error middle-wildcard requestPrincipals[0]"},

		// A fix must cause no other finding, and change only decisions about its value.
		{paths("a, /a"), "error path-form paths[0]: /a"},
		{paths("/a, a"), "error path-form paths[1]"},
		{paths(`a/b, "/a/*"`), "error path-form paths[0]"},
		{paths(`"a*"`), "error path-form paths[0]: /a*"},
		{paths(`"/:id/*"`), "error path-form paths[0]"},
		{allow(to("paths: [a], notPaths: [/a]")), "error path-form paths[0]"},
		{allow(to("paths: [/b], notPaths: [a]")), "error path-form notPaths[0]: /a"},
		{allow(to(`notPaths: ["/{id}"]`)), "error path-form notPaths[0]"},
		{deny(to(`paths: ["/:id"], methods: [GET]`)), "error path-form paths[0]: /{*}"},
		{allow(to("paths: [a], ports: [x]")), "error path-form paths[0]; error port-form ports[0]"},
		{allow(to("paths: [/b]"), "{to: [{operation: {paths: [/c]}}, {operation: {paths: [/d, a]}}]}"),
			"error path-form rules[1].to[1].operation.paths[1]: /a"},
		{allow(`{when: [{key: connection.sni, values: [a]}, {key: source.namespace, values: [b, ns/a]}]}`),
			"error name-form when[1].values[1]: a"},
	})
	lintRun{}.check(t, []findingsCase{
		{deny(to(`paths: [/, "/*", "*", /a]`)), ""},
		{deny(to("notPaths: [/a]")), ""},
		{deny(when("request.headers[:path]", "values: [/a]")), ""},
		{deny(to("paths: [/]")), ""},
		{deny(to("paths: [/A]")), "warning path-bypass paths"},
		{deny(to(`paths: [/, "/a/{*}"]`)), "warning path-bypass paths"},
		{deny(to(`paths: ["/a/*"], notPaths: [/a/]`)), "warning path-bypass paths"},
		{deny(to(`paths: ["/{**}/{*}"]`)), "error invalid paths"},
		{deny(to("paths: [/a/../b]")), "error path-not-normal paths[0]"},
		{allow(to("notPaths: [/a]"), to("paths: [/a]")), ""},
		{allow(to("notPaths: [/a]"), to("paths: [/b]")),
			"warning path-bypass notPaths; warning shadowed-rule rules[1]: remove the rule"},
		{shopPolicy("p", onService+"action: AUDIT, "+rules(to("paths: [/a]"))), "info audit-alone action"},
	})
}

func TestFindingsAboutLayout(t *testing.T) {
	t.Parallel()
	const trap = "warning rules-or-trap rules[1]"
	web, get, sni := from("namespaces: [web]"), to("methods: [GET]"), when("connection.sni", "values: [a]")
	both := func(a, b string) string { return strings.TrimSuffix(a, "}") + ", " + b[1:] }
	other := func(all ...string) string { return shopPolicy("q", onService+rules(all...)) }
	lintRun{}.check(t, []findingsCase{
		{allow(web, "{}", get), ""},
		{allow(both(web, get), get), ""},
		{allow(web, from("namespaces: [dev]"), sni), "warning rules-or-trap rules[2]"},
		{allow(to("paths: [/]"), web, to("methods: [OPTIONS]"), web, to(`ports: ["9090", "15020"]`)), ""},
		{allow(web, to(`ports: ["9090", "80"]`)), trap},
		{allow(web, to(`ports: ["9090"], paths: [/a]`)), trap},
		{allow(web, to(`ports: ["80"], paths: [/healthz]`)), ""},
		{allow(both(web, to("paths: [/healthz]")), sni), trap},
		{allow(both(sni, to("paths: [/healthz]")), web), trap},
		{deny(web, to("paths: [/healthz]")), trap},

		{allow(from(`notPrincipals: ["*"]`)), ""},
		{allow(to("notMethods: [GET]"), both(web, get)), ""},
		{allow(to("notMethods: [GET, PUT]"), both(web, get)), "warning only-exceptions notMethods"},
		{allow(from("notNamespaces: [a]"), both(web, sni)), "warning only-exceptions notNamespaces"},
		{allow(get, `{to: [{operation: {notPaths: [/a]}}, {operation: {notPorts: ["1"]}}]}`),
			"warning only-exceptions rules[1].to[0].operation.notPaths"},

		{shopPolicy("block.web", onService+allowsWeb), "warning name-says-deny spec"},
		{shopPolicy("deny-web", onService+"action: ALLOW, "+allowsWeb) + shopPolicy("deny", onService), ""},

		{allow(get) + other(web, from("namespaces: [dev]")), "info allow-policies-add-up rules[0]"},
		{allow(get) + other(web) + shopPolicy("r", onService+rules(web)), "info allow-policies-add-up rules[0]"},
		{allow(get) + other(get) + shopPolicy("r", onService+rules(web)), "info allow-policies-add-up rules[0]"},
		{allow(get) + other(both(web, get), web), ""},
		{allow(web) + other(to("methods: [OPTIONS]"), web, both(web, sni)), ""},
		{allow(web) + other(web, to("methods: [OPTIONS]")), ""},
		{allow(sni) + other(web), ""},
		{allow(get) + shopPolicy("q", onBoth+", "+allowsWeb), ""},
		{dryRun(allow(get)) + dryRun(other(web)), ""},
		{deny(get) + shopPolicy("q", onService+"action: DENY, "+rules(web)), ""},
		{shopPolicy("p", onLabels("app: cart, v: a")+rules(get)) + shopPolicy("q", onCartPods+allowsWeb), ""},
	})
}

func TestSeverityOfOverlap(t *testing.T) {
	t.Parallel()
	const (
		evident    = "warning shadowed-rule rules[1]: remove the rule"
		notEvident = "info perhaps-shadowed rules[1]"
		front      = "principals: [cluster.local/ns/web/sa/front]"
	)
	sources := func(wide, narrow string) string { return deny(from(wide), from(narrow)) }
	operations := func(wide, narrow string) string { return deny(to(wide), to(narrow)) }
	aliases := meshConfig("trustDomain: corp, trustDomainAliases: [old]")
	lintRun{}.check(t, []findingsCase{
		{sources(`principals: ["*"]`, "namespaces: [web]"), evident},
		{sources("namespaces: [web]", `principals: ["cluster.local/ns/web/*"]`), evident},
		{sources("namespaces: [web]", `principals: ["*/ns/web/sa/front"]`), notEvident},
		{sources(`namespaces: ["w*"]`, front), evident},
		{sources(`namespaces: ["w*"]`, `principals: ["cluster.local/ns/web/*"]`), notEvident},
		{sources(`namespaces: ["w*b"]`, "namespaces: [web]"), notEvident},
		{sources("namespaces: [web]", "serviceAccounts: [web/front]"), evident},
		{sources("namespaces: [shop]", "serviceAccounts: [front]"), evident},
		{sources(`namespaces: ["w*"]`, "serviceAccounts: [web/front]"), notEvident},
		{sources("serviceAccounts: [shop/front]", "serviceAccounts: [front]"), evident},
		{sources("serviceAccounts: [front]", "principals: [cluster.local/ns/shop/sa/front]"), evident},
		{sources(`principals: ["cluster.local/ns/web/sa/f*"]`, front), evident},
		{sources("trustDomains: [cluster.local]", front), evident},
		{sources("trustDomains: [cluster.local]", `principals: ["cluster.local/ns/web/*"]`), notEvident},
		{sources("notNamespaces: [dev]", front), evident},
		{sources("notNamespaces: [dev]", "serviceAccounts: [web/front]"), notEvident},
		{sources("notNamespaces: [dev]", "notNamespaces: [dev, web]"), evident},
		{sources("notPrincipals: [cluster.local/ns/web/sa/front]", "notNamespaces: [web]"), notEvident},
		{sources(`requestPrincipals: ["a/*"]`, "requestPrincipals: [a/b]"), evident},
		{aliases + sources("principals: [corp/ns/a/sa/b]", "principals: [old/ns/a/sa/b]"), evident},
		{aliases + sources(`principals: ["corp/ns/a/sa/*"]`, "principals: [old/ns/a/sa/b]"), evident},
		{aliases + sources(`principals: ["corp/*"]`, `principals: ["corp/ns/a/*"]`), evident},
		{deny(from(`namespaces: ["w*"]`), when("source.namespace", `values: ["we*"]`)), evident},
		{deny(from(`serviceAccounts: [web/a]`), when("source.serviceAccount", `values: [web/a]`)), evident},
		{deny(from("trustDomains: [a]"), when("source.trustDomain", "values: [a]")), evident},
		{deny(from(`requestPrincipals: ["*"]`), when("request.auth.principal", `values: ["a/*"]`)), evident},
		{deny(when("request.headers[:method]", "values: [GET]"), to("methods: [GET]")), evident},
		{deny(when("request.headers[:method]", `values: ["P*"]`), to(`methods: ["PU*"]`)), notEvident},
		{deny(when("request.headers[x]", "notValues: [a]"), when("request.headers[x]", "values: [b]")), notEvident},
		{deny(to(`paths: ["*"]`), when("request.headers[:path]", "values: [/a]")), notEvident},
		{deny(when("request.auth.claims[iss]", "values: [a]"), from(`requestPrincipals: ["a/*"]`)), notEvident},
		{deny(when("request.auth.claims[iss]", "values: [a]"), from("requestPrincipals: [a/b]")), evident},
		{moved("istio-system", shopPolicy("p", onClass+"action: DENY, "+rules(from("serviceAccounts: [shop/a]")))) +
			deny(from("serviceAccounts: [a]")), "info perhaps-shadowed rules[0]"},
		{operations(`notPaths: ["/a/*"]`, `paths: ["/b/*"]`), evident},
		{operations(`notPaths: ["*.js"]`, `paths: ["*.css"]`), notEvident},
		{operations(`paths: ["*"]`, `paths: ["*.js"]`), evident},
		{operations(`hosts: ["*.X"]`, "hosts: [a.x]"), evident},
		{operations("paths: [/a]", "paths: [/a]"), evident},
		{operations("paths: [/a]", `paths: ["/a*"]`), "warning shadowed-rule rules[0]: remove the rule"},

		{allow(to("paths: [/a]")) + deny(to(`paths: ["/{*}"]`)), "warning deny-covers-allow rules[0]"},
		{allow(to(`paths: ["/{*}"]`)) + deny(to(`ports: ["1"]`), to(`paths: ["/{**}"]`)),
			"info deny-covers-allow rules[0]"},
		{allow(to("paths: [/a, /b]")) + deny(to("paths: [/a]"), to("paths: [/b]")), ""},
		{allow(to(`paths: ["/{*}"]`)) + shopPolicy("d", onService+"action: AUDIT, rules: [{}]"),
			"info audit-alone action"},
		{allow(to("paths: [/a]")) + dryRun(deny("{}")), ""},

		{deny(from(front + ", notNamespaces: [web]")), "error matches-nothing notNamespaces"},
		{deny(from(`principals: ["cluster.local/ns/web/*"], namespaces: [dev]`)), "info matches-nothing namespaces"},
		{deny(`{from: [{source: {namespaces: [a]}}], when: [{key: source.principal, values: [x/ns/b/sa/c]}]}`),
			"error matches-nothing when[0].values"},
		{deny(when("request.headers[x]", "values: [a], notValues: [a]")), "error matches-nothing when[0].notValues"},
		{deny(`{when: [{key: "request.headers[x]", values: [a]}, {key: "request.headers[x]", values: [b]}]}`), ""},
		{deny(to(`paths: ["/{*}"], notPaths: ["/{**}"], ports: [x]`)), "error port-form ports[0]"},
		{deny(to("paths: [/a], notPaths: [/a]"), to("paths: [/a]")), "error matches-nothing notPaths"},
		{deny(to("paths: [/a, /a]")), "info duplicate-value paths[1]: remove it"},
		{deny(to(`hosts: [a.x, A.x, "*.y", b.y]`)),
			"info duplicate-value hosts[1]: remove it; info duplicate-value hosts[3]: remove it"},
	})
	const cancel = " exceptions-cancel-out rules[1].to[0].operation.notPaths"
	lintRun{disabled: "perhaps-shadowed"}.check(t, []findingsCase{
		{deny(to("notPaths: [/a]"), to("notPaths: [/b]"), to("notPaths: [/c]")), "warning" + cancel},
		{deny(to(`notPaths: ["*.a"]`), to(`notPaths: ["*.b"]`), to(`notPaths: ["*.c"]`)), "info" + cancel},
		{operations(`notPaths: ["*.a", /a]`, `notPaths: ["*.b"]`), "info" + cancel},
		{operations(`notPaths: ["*.a", /a]`, `notPaths: ["*.b", /b]`), "warning" + cancel},
		{deny(to(`notPaths: ["*.a", /a]`), to("notPaths: [/b]"), to(`notPaths: ["*.c"]`)), "warning" + cancel},
		{sources("notPrincipals: [x/ns/a/sa/b]", "notPrincipals: [z/ns/a/sa/b]"),
			"warning exceptions-cancel-out rules[1].from[0].source.notPrincipals"},
		{operations("notPaths: [/a], methods: [GET]", "notPaths: [/b]"), ""},
		{operations(`notPaths: ["/a*"]`, "notPaths: [/a]"), "warning shadowed-rule rules[0]: remove the rule"},
		{operations(`paths: ["/{**}"]`, `paths: ["/{*}"]`), ""},
	})
}

// The manual limits the search for less evident overlap to 300 pairs of entries.
func TestOverlapLimit(t *testing.T) {
	t.Parallel()
	entries := func(format string, n int) string {
		var all []string
		for i := range n {
			all = append(all, fmt.Sprintf(format, i+1))
		}
		return strings.Join(all, ", ")
	}
	atLimit := allow("{from: [" + entries("{source: {namespaces: [n%d]}}", 15) + "], " +
		"to: [" + entries(`{operation: {ports: ["%d"]}}`, 20) + "]}")
	overLimit := atLimit + shopPolicy("q", onService+allowsWeb)
	lintRun{}.check(t, []findingsCase{{atLimit, ""}, {overLimit, "info overlap-limit rules"}})
	lintRun{silent: "overlap-limit", disabled: "perhaps-shadowed"}.check(t, []findingsCase{{overLimit, ""}})
}
