package mesh

import (
	"fmt"
	"strings"
	"testing"

	"sigs.k8s.io/yaml"

	"github.com/gowaypoint/gowaypoint/authz/x/query"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

const virtualService, httpRoute = "VirtualService", "HTTPRoute"

func parseRoute(kind, spec string) (*Route, error) {
	r := &Route{Kind: kind, Namespace: "shop", Name: "r"}
	return r, r.ParseSpec(testutil.Must(yaml.YAMLToJSON([]byte(spec))))
}

// parseRule returns the first rule of a route with the given rule.
func parseRule(kind, rule string) *Rule {
	field := map[string]string{virtualService: "http", httpRoute: "rules"}[kind]
	return testutil.Must(parseRoute(kind, "{"+field+": [{"+rule+"}]}")).Rules[0]
}

// request parses a request such as "GET cart/a?b x=1", whose last words are headers.
func request(text string) query.Query {
	words := strings.Fields(text)
	host, path, _ := strings.Cut(words[1], "/")
	q := query.Query{Method: words[0], Host: host, Path: "/" + path}
	for _, word := range words[2:] {
		name, value, _ := strings.Cut(word, "=")
		q.Headers = append(q.Headers, query.Header{Name: name, Value: value})
	}
	return q
}

func formatRequest(q query.Query) string {
	text := q.Method + " " + q.Host + q.Path
	for _, h := range q.Headers {
		text += " " + h.Name + "=" + h.Value
	}
	return text
}

func TestMatches(t *testing.T) {
	// Each list of requests is separated by commas.
	for _, c := range []struct{ kind, match, matching, others string }{
		{virtualService, "uri: {exact: /a}", "GET h/a?b", "GET h/A, GET h/a/"},
		{virtualService, "uri: {prefix: /ab}, ignoreUriCase: true", "GET h/AB, GET h/abc", "GET h/a, GET h/ba"},
		{virtualService, `uri: {regex: '/(v[1-9]|w)+/.\d?[+a]'}`, "GET h/v2/a+", "GET h/v2/a+x"},
		{virtualService, "method: {exact: PUT}, authority: {prefix: api}", "PUT api.a/", "GET api.a/, PUT h/"},
		{virtualService, "headers: {x: {regex: '*'}, z: {exact: a}}", "GET h/ x= z=a", "GET h/ z=a, GET h/ x=1 z=b"},
		{virtualService, "withoutHeaders: {x: {exact: a}}", "GET h/, GET h/ x=b", "GET h/ x=a"},
		{virtualService, "withoutHeaders: {x: {}}", "GET h/", "GET h/ x=a"},
		{virtualService, "withoutHeaders: {x: {regex: '*'}}", "GET h/", "GET h/ x=a"},
		{virtualService, "queryParams: {a: {exact: '1'}, b: {}}", "GET h/?b&a=1&a=2", "GET h/?a=2&a=1&b, GET h/?a=1"},
		{httpRoute, "path: {value: /a/}", "GET h/a, GET h/a/b", "GET h/ab, GET h/"},
		{httpRoute, "path: {value: /}, method: PUT", "PUT h/ab", "GET h/"},
		{httpRoute, "path: {type: Exact, value: /a}", "GET h/a", "GET h/a/b"},
		{httpRoute, "path: {type: RegularExpression, value: '/a[b-c]'}", "GET h/ac", "GET h/a"},
		{httpRoute, "headers: [{name: x, type: RegularExpression, value: 'a+'}], queryParams: [{name: b, value: c}]", "GET h/?b=c x=aa", "GET h/?b=c x=b, GET h/ x=a"},
	} {
		field := map[string]string{virtualService: "match", httpRoute: "matches"}[c.kind]
		rule := parseRule(c.kind, field+": [{"+c.match+"}]")
		for list, want := range map[string]bool{c.matching: true, c.others: false} {
			for text := range strings.SplitSeq(list, ", ") {
				q := request(text)
				if got := rule.Matches(&q); got != want {
					t.Errorf("%s matches %s: got %v, want %v", c.match, text, got, want)
				}
				examples := rule.Examples(q)
				if len(examples) == 0 {
					t.Errorf("%s has no example based on %s", c.match, text)
				}
				for _, example := range examples {
					if !rule.Matches(&example) {
						t.Errorf("%s does not match its example %s", c.match, formatRequest(example))
					}
				}
			}
		}
	}
	if q := request("GET h/"); parseRule(virtualService, "match: [{withoutHeaders: {x: {regex: 'a*'}}}]").Matches(&q) {
		t.Error("a missing header passes withoutHeaders with a pattern that matches the empty string")
	}
}

func TestApply(t *testing.T) {
	const prefix = "matches: [{path: {value: /v1}}], filters: "
	for _, c := range []struct{ kind, rule, in, want string }{
		{virtualService, "", "GET h/a", "GET h/a"},
		{virtualService, "match: [{uri: {prefix: /v1}}], rewrite: {uri: /}", "GET h/v1/a?b", "GET h//a?b"},
		{virtualService, "match: [{uri: {exact: /v1}}], rewrite: {uri: /x, authority: g}", "GET h/v1", "GET g/x"},
		{virtualService, "match: [{uri: {regex: /v.*}}], rewrite: {uri: /x}", "GET h/v1", "GET h/x"},
		{virtualService, "rewrite: {uri: /x/}", "GET h/a", "GET h/x/a"},
		{virtualService, `rewrite: {uriRegexRewrite: {match: '/(a)', rewrite: '/$\1\1'}}`, "GET h/a/b", "GET h/$aa/b"},
		{virtualService, "headers: {request: {set: {a: '2', Host: g}}}", "GET h/ a=1", "GET g/ a=2"},
		{virtualService, "headers: {request: {add: {a: '2'}}}", "GET h/ a=1", "GET h/ a=1 a=2"},
		{virtualService, "headers: {request: {remove: [a]}}", "GET h/ a=1 b=1", "GET h/ b=1"},
		{httpRoute, prefix + "[{urlRewrite: {path: {replacePrefixMatch: /}}}]", "GET h/v1/a", "GET h/a"},
		{httpRoute, prefix + "[{urlRewrite: {path: {replacePrefixMatch: /x/}}}]", "GET h/v1/a", "GET h/x/a"},
		{httpRoute, prefix + "[{urlRewrite: {hostname: g, path: {replaceFullPath: /x}}}]", "GET h/v1/a", "GET g/x"},
		{
			httpRoute, "filters: [{requestHeaderModifier: {set: [{name: a, value: '2'}], add: [{name: c, value: '3'}, {name: ':authority', value: g}], remove: [b]}}]",
			"GET h/ a=1 b=1", "GET g/ a=2 c=3",
		},
	} {
		rule := parseRule(c.kind, c.rule)
		if got := formatRequest(rule.Apply(request(c.in))); got != c.want {
			t.Errorf("%s turns %s into %s, want %s", c.rule, c.in, got, c.want)
		}
		if same := rule.Key() == parseRule(c.kind, "").Key(); same != (c.rule == "") || rule.Key() != parseRule(c.kind, c.rule).Key() {
			t.Errorf("%s: the key %s does not identify the rule", c.rule, rule.Key())
		}
	}
	rule := parseRule(httpRoute, prefix+"[{urlRewrite: {path: {replacePrefixMatch: /x}}}]")
	if got := fmt.Sprint(rule.Examples(request("GET h/x/admin"))); !strings.Contains(got, "/v1/admin") {
		t.Errorf("no example is rewritten to /x/admin: %s", got)
	}
}

func TestParseSpec(t *testing.T) {
	for _, c := range []struct{ kind, spec, want string }{
		{
			virtualService, "{hosts: [cart], http: [{route: [{destination: {host: a, subset: v1, port: {number: 80}}}], mirror: {host: m.x.svc.other}, mirrors: [{destination: {host: n.example}}]}]}",
			"[cart] [mesh] [] [{a.shop.svc.cluster.local 80 v1}] [{m.x.svc.cluster.local 0 } {n.example 0 }]",
		},
		{
			virtualService, "{gateways: [mesh, a, ./b, x/c, d.y.svc.cluster.local], http: [{route: [{destination: {host: a}}, {destination: {host: b.c}, weight: 1}]}]}",
			"[] [mesh shop/a shop/b x/c y/d] [] [{b.c 0 }] []",
		},
		{
			httpRoute, "{hostnames: [h], parentRefs: [{name: g, namespace: x}, {kind: Service, name: s, port: 80}, {kind: ServiceEntry, name: e}], rules: [{backendRefs: " +
				"[{name: a, weight: 0}, {name: b, namespace: x, port: 81}, {kind: Hostname, name: c.example, weight: 1}], filters: [{requestMirror: {backendRef: {name: m}}}]}]}",
			"[h] [x/g] [{Service shop s 80} {ServiceEntry shop e 0}] [{b.x.svc.cluster.local 81 } {c.example 0 }] [{m.shop.svc.cluster.local 0 }]",
		},
		{httpRoute, "{rules: [{backendRefs: [{name: a}], filters: [{requestRedirect: {}}]}]}", "[] [] [] [] []"},
		{virtualService, "{http: [{match: [{headers: {'@request.auth.claims.a': {exact: b}}}]}]}", "error: the match on @"},
		{virtualService, "{http: [{match: [{headers: {':path': {exact: b}}}]}]}", "error: the match on :path"},
		{virtualService, "{http: [{headers: {request: {set: {a: '%REQ(b)%'}}}}]}", "error: the variable"},
		{virtualService, "{http: [{match: [{uri: {regex: '('}}]}]}", "error: "},
		{virtualService, "{http: [{rewrite: {uriRegexRewrite: {match: '('}}}]}", "error: "},
		{virtualService, "{hosts: a}", "error: "},
		{httpRoute, "{hostnames: a}", "error: "},
	} {
		r, err := parseRoute(c.kind, c.spec)
		got := fmt.Sprint("error: ", err)
		if err == nil {
			got = fmt.Sprint(r.Hosts, r.Gateways, r.Parents, r.Rules[0].Backends, r.Rules[0].Mirrors)
		}
		if !strings.HasPrefix(got, c.want) {
			t.Errorf("%s:\n got %s\nwant %s", c.spec, got, c.want)
		}
	}
	for _, c := range []struct {
		pattern, host string
		want          bool
	}{{"*.a", "b.a", true}, {"*.a", "a", false}, {"a", "a", true}, {"a", "b.a", false}, {Qualify("*", "shop"), "a", true}} {
		if got := MatchesHost(c.pattern, c.host); got != c.want {
			t.Errorf("MatchesHost(%q, %q) = %v, want %v", c.pattern, c.host, got, c.want)
		}
	}
}

func TestTableSelect(t *testing.T) {
	newer := testutil.Must(parseRoute(virtualService, "{http: [{route: [{destination: {host: newer.a}}]}]}"))
	newer.Created = "2026"
	ordered := []*Route{newer, testutil.Must(parseRoute(virtualService, `{http: [
		{match: [{port: 81}], route: [{destination: {host: port.a}}]},
		{match: [{gateways: [edge]}], route: [{destination: {host: edge.a}}]},
		{match: [{uri: {prefix: /a}}], route: [{destination: {host: first.a}}]},
		{match: [{uri: {exact: /a}}], route: [{destination: {host: exact.a}}]}]}`))}
	ranked := []*Route{testutil.Must(parseRoute(httpRoute, `{rules: [
		{matches: [{path: {value: /a}}], backendRefs: [{name: short}]},
		{matches: [{path: {value: /a}, method: PUT}], backendRefs: [{name: method}]},
		{matches: [{path: {value: /a/b}}], backendRefs: [{name: long}]},
		{matches: [{path: {type: Exact, value: /a/b/c}}], backendRefs: [{name: exact}]}]}`))}
	for _, c := range []struct {
		routes        []*Route
		gateway       string
		port          uint16
		request, want string
	}{
		{ordered, "mesh", 80, "GET h/a", "first"}, {ordered, "mesh", 80, "GET h/b", "newer"},
		{ordered, "mesh", 81, "GET h/a", "port"}, {ordered, "mesh", 0, "GET h/a", "port"},
		{ordered, "shop/edge", 80, "GET h/a", "edge"}, {ordered, "", 80, "GET h/a", "edge"},
		{ranked, "mesh", 80, "GET h/a", "short"}, {ranked, "mesh", 80, "PUT h/a", "method"},
		{ranked, "mesh", 80, "PUT h/a/b", "long"}, {ranked, "mesh", 80, "GET h/a/b/c", "exact"},
		{ranked, "mesh", 80, "GET h/b", ""}, {nil, "mesh", 80, "GET h/", ""},
	} {
		q, got := request(c.request), ""
		if rule := NewTable(c.routes, c.gateway, c.port).Select(&q); rule != nil {
			got, _, _ = strings.Cut(rule.Backends[0].Host, ".")
		}
		if got != c.want {
			t.Errorf("%s at %q, port %d: got %q, want %q", c.request, c.gateway, c.port, got, c.want)
		}
	}
}
