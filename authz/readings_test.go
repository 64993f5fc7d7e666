package authz

import (
	"fmt"
	"math/rand/v2"
	"net/url"
	"path"
	"slices"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// pathClause returns the clause for a value of Istio's field paths.
func pathClause(value string) Clause {
	if strings.Contains(value, "{") {
		template, err := ParseTemplate(strings.NewReplacer("{", "", "}", "").Replace(value))
		if err != nil {
			panic(err)
		}
		return &URITemplate{template}
	}
	if prefix, ok := strings.CutSuffix(value, "*"); ok {
		return &Path{Prefix(prefix)}
	}
	if suffix, ok := strings.CutPrefix(value, "*"); ok {
		return &Path{Suffix(suffix)}
	}
	return &Path{Exact(value)}
}

func hostClause(p Pattern) Clause { return &Header{Name: ":authority", Pattern: p.IgnoreCase()} }

// setWithFillers returns a set with a policy for each clause, and n that match no request.
func setWithFillers(action Action, n int, clauses ...Clause) *PolicySet {
	for i := range n {
		clauses = append(clauses, pathClause(fmt.Sprintf("/filler/%d", i)), hostClause(Exact(fmt.Sprint("filler", i))))
	}
	var policies []Policy
	for i, c := range clauses {
		policies = append(policies, Policy{fmt.Sprintf("%05d", i), []Clause{c}, []Clause{Always{}}})
	}
	return mustCompileSet(action, policies...)
}

func readingRequest(host, path string) *Request {
	return &Request{HTTP: true, Method: "GET", Authority: host, Path: path, PathNormalized: true, CheckReadings: true}
}

func TestDenialHoldsForEveryReading(t *testing.T) {
	for _, c := range []struct{ value, denied, allowed string }{
		{
			"/admin/users",
			`//admin/users /admin//users /%2fadmin/users /admin%2Fusers /;/admin/users /admin;x/users /admin/users;x/y ` +
				`/admin/users/ /ADMIN/users /x/..%2fadmin/users /x/%2e%2e;/admin/users /admin%5cusers /admin/users%20 ` +
				`/admin/.%2fusers /admin/users. /admin/users%2f /%252fadmin/users /admin/users%3fx /adm%C4%B0n/users ` +
				`//ADMIN;v/x/..%2FUsers./ /admin%3Bx/users /admin/%2f..%2fusers`,
			"/admin /admin/users/1 /admin/users2 /x/admin%2Fusers /x;/admin/users /x?/admin/users",
		},
		{"/Admin/Users", "/admin/users /ADMIN/USERS/", "/admin"},
		{"/admin/", "/admin /admin//", "/admin/x"},
		{"/users/*", "/USERS/1 //users/ /users%2F1 /users;x/1%20b", "/users /x/users/1"},
		{"*.php", "/a.PHP /a.php/ /a.php;.css /a.php%20 /a%2Ephp", "/a.php5 /a.php/b"},
		{"/v1/items:delete", "/v1/items%3Adelete /v1/items%3adelete", "/v1/items"},
		{"/caf%C3%A9", "/caf%c3%a9 /CAF%C3%89", "/cafe"},
		{"/users/{*}/delete", "/users/a[b/delete /USERS/a%2Fb/Delete/ /users/a%20b/delete;x", "/users//delete /users/a/b/delete"},
		{"/files/{**}/", "/FILES/a/", "/files/a"},
		{"/", "// /;x", "/docs/"},
	} {
		clause := pathClause(c.value)
		for _, fillers := range []int{0, 20} {
			for name, set := range map[string]*PolicySet{
				"DENY":     setWithFillers(Deny, fillers, clause),
				"notPaths": setWithFillers(Allow, fillers, &Not{clause}),
			} {
				for target := range strings.FieldsSeq(c.denied) {
					d := set.Decide(readingRequest("cart", target))
					if d.Allowed || d.Reading == nil {
						t.Errorf("%s %s: the decision for %s is %+v, want a denial of a reading", name, c.value, target, d)
					} else if plain := set.Decide(&Request{HTTP: true, Path: d.Reading.Path}); plain.Allowed {
						t.Errorf("%s %s: %s is denied as %s, which is allowed", name, c.value, target, d.Reading.Path)
					}
				}
				for target := range strings.FieldsSeq(c.allowed) {
					if d := set.Decide(readingRequest("cart", target)); !d.Allowed {
						t.Errorf("%s %s: %s is denied as %+v, want it allowed", name, c.value, target, d.Reading)
					}
				}
			}
		}
	}
}

func TestWildcardGrantsNothingThatBackendDiscards(t *testing.T) {
	for _, c := range []struct{ values, allowed, denied string }{
		{
			"/projects/{*}/issues",
			"/projects/a;b/issues /projects/a%20b%23c/issues /projects/a%252Fb/issues /projects/a%5Cb/issues",
			"/PROJECTS/a/issues //projects/a/issues /projects/team%2Fshop/issues /projects/;/issues /projects/%2e%2f/issues " +
				"/projects/%2F/issues /projects/.%2F/issues /projects/a;x%2Fb/issues",
		},
		{"/users/{*} /users/{*}/{*}", "/users/a%2Fb /users/a%2fb;x", "/users/a%2Fb%2Fc /users/;x /users/%2F"},
		{
			"/a/{**}/z /b/{**} /c/{*}/{**}/z",
			"/a/b%2Fc/z /a/b;x/z /a/%2F/z /a/;/z /b/%2F /b/;x /b/c%2F;x /c/d/%2F/z",
			"/a/..%2F/z /c/%2F/;/z",
		},
		{"*.css", "/theme;v=2/a.css /a%2Fb.css", "/admin;.css /admin;x=.css /admin;.css/users;.css /admin/;.css"},
		{"/shop/* /cart*", "/shop/;jsessionid=1 /shop//a;b /shop/a%2F /cart;x /cart%2Fx /shop/.%2Fa", "/shop;x/a"},
		{"/cart;* /a%2Fb /img/https://*", "/cart;a=1;b=2 /a%2Fb /img/https://a/b%2Fc;d", "/cart /a/b"},
		{
			"/repos/a%2Fb/{*} /cars;red/{*} /files/a%2Fb/{**} *.js;v=1 *%2Fhealth",
			"/repos/a%2Fb/7 /repos/a%2Fb/7;x /cars;red/7 /files/a%2Fb/c%2Fd /a.js;v=1 /a%2Fhealth",
			"/repos/a%2Fb/7%2Ftokens /repos/a%2Fb/;x /cars;red/7%2Ftokens /cars;red/; /admin;.js;v=1 /admin;%2Fhealth",
		},
		{"/docs/ /cart;v=1 /pkg.Cart/Get", "/docs/ /cart;v=1 /pkg.Cart/Get", "/docs /cart /pkg.cart/get"},
		{
			"/public/* /static/*",
			"/public/a//b /public/a/..%2fb /public/..%2fstatic/a /public/a..b%2Fc",
			`/public/..%2fadmin /public/%2e%2e;/admin /public/..%5cadmin /public/%252e%252e/admin /public/;/..%2fadmin ` +
				`/public/..%2fadmin%5c..%5cpublic/a /public/..%2fSTATIC/a /public/..%3b/admin`,
		},
	} {
		var values Or
		for value := range strings.FieldsSeq(c.values) {
			values = append(values, pathClause(value))
		}
		for _, fillers := range []int{0, 20} {
			for name, set := range map[string]*PolicySet{
				"ALLOW":    setWithFillers(Allow, fillers, values...),
				"notPaths": setWithFillers(Deny, fillers, &Not{values}),
			} {
				for want, targets := range map[bool]string{true: c.allowed, false: c.denied} {
					for target := range strings.FieldsSeq(targets) {
						if d := set.Decide(readingRequest("cart", target)); d.Allowed != want {
							t.Errorf("%s %s: the decision for %s is %+v, want allowed %t", name, c.values, target, d, want)
						}
					}
				}
			}
		}
	}
}

func TestRuleMatchesOneReadingAsAWhole(t *testing.T) {
	paths := And{pathClause("/files/*"), &Not{pathClause("/files/public/*")}}
	hosts := And{hostClause(Suffix(".example.com")), &Not{hostClause(Exact("www.example.com"))}}
	exact := hostClause(Exact("db.internal:8080"))
	query := &Header{Name: ":path", Pattern: Prefix("/debug?dump")}
	for _, c := range []struct {
		host, path string
		want       *Reading // nil if the request is allowed
	}{
		{"cart", "//files/public/a", nil},
		{"cart", "/FILES/public/a", nil},
		{"cart", "//files/Public/a", &Reading{Path: "/files/Public/a"}},
		{"cart", "/files/public/..%2fa", &Reading{Path: "/files/a"}},
		{"cart", "/x/..%2fFILES/a", &Reading{Path: "/files/a"}},
		{"cart", "/DEBUG/?dump=1", &Reading{Path: "/debug"}},
		{"www.example.com:80", "/", nil},
		{"admin.example.com:80", "/", &Reading{Host: "admin.example.com"}},
		{"admin.example.com.:80", "//files/public/a", &Reading{Host: "admin.example.com"}},
		{"db.internal.:8080", "/", &Reading{Host: "db.internal:8080"}},
		{"db.internal:9090", "/", nil},
	} {
		for _, fillers := range []int{0, 20} {
			d := setWithFillers(Deny, fillers, paths, hosts, exact, query).Decide(readingRequest(c.host, c.path))
			if d.Allowed != (c.want == nil) || (c.want != nil && *d.Reading != *c.want) {
				t.Errorf("%s %s: allowed = %t as %+v, want a denial as %+v", c.host, c.path, d.Allowed, d.Reading, c.want)
			}
			audit := setWithFillers(Log, fillers, paths, hosts, exact, query)
			if logged := audit.Decide(readingRequest(c.host, c.path)); logged.Policy != d.Policy {
				t.Errorf("%s %s is logged by %q, want %q", c.host, c.path, logged.Policy, d.Policy)
			}
		}
	}
}

// A countedHeaders counts how often a header is read.
type countedHeaders struct{ reads int }

func (h *countedHeaders) Header(string, int) (string, bool) {
	h.reads++
	return "", false
}

func TestIndexAppliesToReadings(t *testing.T) {
	var clauses []Clause
	for i := range 1000 {
		unindexed := &Not{&Header{Name: "x-a", Pattern: Exact("a")}}
		clauses = append(clauses,
			And{unindexed, pathClause(fmt.Sprintf("/pkg.Cart/Method%d", i))},
			And{unindexed, hostClause(Exact(fmt.Sprint("host", i)))})
	}
	set := setWithFillers(Deny, 0, clauses...)
	for target, want := range map[string]bool{"/pkg.Cart/Get": true, "/Docs/": true, "/a%2Fb;c": true, "//pkg.cart/method999": false} {
		r := readingRequest("cart:80", target)
		headers := &countedHeaders{}
		r.Headers = headers
		if d := set.Decide(r); d.Allowed != want || headers.reads > 10 {
			t.Errorf("%s: allowed = %t after evaluating %d rules, want %t after a few", target, d.Allowed, headers.reads, want)
		}
	}
}

// respellRandomly returns p with up to two changes that some backend ignores.
func respellRandomly(r *rand.Rand, p string) string {
	for range r.IntN(3) {
		slashes := []string{"//", "%2F", "%5c", ";x/", "/x/..%2f", "/.%2f", "/x/%2e%2e;/"}
		at := strings.LastIndexByte(p[:r.IntN(len(p)+1)], '/')
		switch r.IntN(4) {
		case 0:
			p = strings.ToUpper(p)
		case 1:
			p += []string{"/", ".", "%20", ";x"}[r.IntN(4)]
		default:
			if at > 0 {
				p = p[:at] + slashes[r.IntN(len(slashes))] + p[at+1:]
			}
		}
	}
	return p
}

// servedPaths is a model of backends, written without package pathnorm. Each backend
// applies a subset of the steps. The result is in lowercase, as the test's policies are.
func servedPaths(target string) []string {
	all := []string{target}
	for _, step := range []func(string) string{
		func(p string) string { p, _, _ = strings.Cut(p, ";"); return p },
		stripSegmentParameters,
		func(p string) string { return strings.NewReplacer("%2e", ".", "%2E", ".", "%20", " ").Replace(p) },
		func(p string) string { p, _ = url.PathUnescape(p); return p },
		func(p string) string { return strings.ReplaceAll(p, `\`, "/") },
		stripSegmentParameters,
		func(p string) string { return (&url.URL{}).ResolveReference(&url.URL{Path: p}).Path },
		func(p string) string { return strings.ReplaceAll(strings.ReplaceAll(p, "//", "/"), "//", "/") },
		cleanKeepingSlash,
		func(p string) string { return strings.TrimSuffix(p, "/") },
		func(p string) string { return strings.TrimRight(p, "/. ") },
		strings.ToLower,
	} {
		for _, p := range all {
			all = append(all, step(p))
		}
		slices.Sort(all)
		all = slices.Compact(all)
	}
	return all
}

func stripSegmentParameters(p string) string {
	segments := strings.Split(p, "/")
	for i := range segments {
		segments[i], _, _ = strings.Cut(segments[i], ";")
	}
	return strings.Join(segments, "/")
}

func cleanKeepingSlash(p string) string {
	if base := path.Base(p); strings.HasSuffix(p, "/") || base == "." || base == ".." {
		return strings.TrimSuffix(path.Clean(p), "/") + "/"
	}
	return path.Clean(p)
}

// TestReadingsOnlyAddDenialsOfServedPaths compares decisions with and without readings.
func TestReadingsOnlyAddDenialsOfServedPaths(t *testing.T) {
	paths := []string{"/a", "/a/b", "/a/b/c", "/a/c", "/b/a", "/b/a.css"}
	values := append([]string{"/a/*", "/a/b*", "/b/*", "*.css", "/a/{*}", "/{*}/b/{**}"}, paths...)
	hosts := []string{"a.example", "b.example"}
	changed := 0
	for seed := range testutil.Scaled[uint64](3000) {
		r := rand.New(rand.NewPCG(seed, 0))
		var rules []Clause
		for range 1 + r.IntN(3) {
			var rule And
			for range 1 + r.IntN(2) {
				c := pathClause(values[r.IntN(len(values))])
				if r.IntN(4) == 0 {
					c = hostClause(Exact(hosts[r.IntN(len(hosts))]))
				}
				if r.IntN(3) == 0 {
					c = &Not{c}
				}
				rule = append(rule, c)
			}
			rules = append(rules, rule)
		}
		set := setWithFillers(Action(r.IntN(2)), 10*r.IntN(2), rules...)
		allowsPlain := func(host, path string) bool {
			return set.Decide(&Request{HTTP: true, Authority: host, Path: path, PathNormalized: true}).Allowed
		}
		for range 10 {
			bare := hosts[r.IntN(len(hosts))]
			host := bare + []string{"", "", ":80", "."}[r.IntN(4)]
			target, _, _ := pathnorm.Normalize(respellRandomly(r, paths[r.IntN(len(paths))]), pathnorm.Base)
			d := set.Decide(readingRequest(host, target))
			if d.Allowed == allowsPlain(host, target) {
				continue
			}
			changed++
			isDenied := func(p string) bool { return !allowsPlain(host, p) || !allowsPlain(bare, p) }
			if d.Allowed {
				t.Fatalf("seed %d: readings allow %s%s, which is denied as it was sent", seed, host, target)
			} else if !slices.ContainsFunc(servedPaths(target), isDenied) {
				t.Fatalf("seed %d: %s%s is denied as %+v, but every path that it serves is allowed", seed, host, target, d.Reading)
			}
		}
	}
	if changed == 0 {
		t.Error("readings changed no decision, so the test shows nothing")
	}
}

// BenchmarkPathRules decides among 10,000 path rules, as Envoy does and with readings.
func BenchmarkPathRules(b *testing.B) {
	for _, action := range []Action{Allow, Deny} {
		for _, form := range []string{"/api/v1/resource%d", "/shop.Service%d/GetItem"} {
			var clauses []Clause
			for i := range 10_000 {
				clauses = append(clauses, pathClause(fmt.Sprintf(form, i)+[]string{"", "/*"}[i%2]))
			}
			set := setWithFillers(action, 0, clauses...)
			for _, readings := range []bool{false, true} {
				r := readingRequest("cart:8080", fmt.Sprintf(form, 5000+10_000*int(action)))
				r.CheckReadings = readings
				b.Run(fmt.Sprintf("%s/%s/readings=%t", action, r.Path[1:4], readings), func(b *testing.B) {
					for b.Loop() {
						if !set.Decide(r).Allowed {
							b.Fatal("the request is denied")
						}
					}
				})
			}
		}
	}
}
