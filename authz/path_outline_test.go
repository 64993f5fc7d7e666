package authz

import (
	"math/rand/v2"
	"net/netip"
	"runtime"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
	"github.com/gowaypoint/gowaypoint/internal/shared/readingcache"
)

func pick[T any](random *rand.Rand, all []T) T { return all[random.IntN(len(all))] }

func randomAmbiguousPath(random *rand.Rand) string {
	starts := []string{"/", "/app", "/app/", "/admin", "/Admin/", "/app/admin", "/app/v1/x", "/a.php"}
	pieces := strings.Fields(`/ / / a admin ADMIN dmin app v1 x .php p hp . . ; ;x %2F %2f %5C \ %2e %252e %25%32%65 %252F
		%3B %3F %23 %20 %61 %2561 %2 %70 %C4%B0 % //`)
	path := pick(random, starts)
	for range random.IntN(7) {
		path += pick(random, pieces)
	}
	return path
}

func TestReadingsFitOutline(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 1))
	for range 30_000 {
		path := randomAmbiguousPath(random)
		outline := pathnorm.OutlineOf(path)
		readings, _ := pathnorm.Readings(path)
		for _, r := range readings {
			form := lowerASCII(pathnorm.Comparable(r.Path))
			end := form[random.IntN(len(form)):]
			missesClimb := r.Climbs && !pathnorm.MayClimb(path)
			if !strings.HasPrefix(r.Path, outline.Beginning) || !outline.MayContain(end) || missesClimb {
				t.Fatalf("%s has the outline %+v, but the reading %+v, which ends with %s", path, outline, r, end)
			}
		}
	}
}

// TestOutlineAllowsOnlyWhatAllReadingsDo decides short paths twice: by their readings, and
// as if they were beyond the limits.
func TestOutlineAllowsOnlyWhatAllReadingsDo(t *testing.T) {
	random := rand.New(rand.NewPCG(2, 2))
	values := strings.Fields(`/ /* /admin /admin/ /admin* /admin/* /Admin/* /app /app* /app/* /app/admin /app/admin/* /app/v1/*
		/a.php /app/a%20x /app/i* *.php *.PHP */admin */admin/ *admin *%20 *i /{*} /{*}/admin /app/{*}
		/app/{**} /{*}/v1/{**} /app/{**}/x /{**}/admin /app/{*}/x/ /{*}/{*}/{*}
		/{*}/{*}/admin/{**} /app/admin?x.php /app/a?x* /app/a%3F* /app/admin;*`)
	expressions := []string{".+", "/app/.*", "/app/.+", "/App.*x", "/admin|/app.*", "/app/[a-z]+"}
	rewrites := []PrefixRewrite{
		{}, {}, {}, {Prefix: "/app", Replacement: "/"}, {Prefix: "/app", Replacement: "/static/"},
		{Prefix: "/app/", Replacement: "/"}, {Prefix: "/app/", Replacement: "/static"},
		{Prefix: "/app/", Replacement: "/x/."}, {Prefix: "/", Replacement: "/v1/"}, {Climbs: true},
	}
	clause := func() Clause {
		c := pathClause(pick(random, values))
		if random.IntN(8) == 0 {
			pattern, err := Regex(pick(random, expressions))
			if err != nil {
				t.Fatal(err)
			}
			c = &Path{pattern}
		}
		if p, ok := c.(*Path); ok && random.IntN(8) == 0 {
			c = &Header{Name: ":path", Pattern: p.Pattern}
		}
		if random.IntN(4) == 0 {
			return &Not{c}
		}
		return c
	}

	allowedByOutline := 0
	for range 400 {
		action := pick(random, []Action{Allow, Deny})
		clauses := []Clause{clause(), And{clause(), clause()}}[:1+random.IntN(2)]
		linear, indexed := setWithFillers(action, 0, clauses...), setWithFillers(action, 5, clauses...)
		for range 100 {
			r := readingRequest("cart", randomAmbiguousPath(random)+pick(random, []string{"", "", "?x.php"}))
			r.Rewrite = pick(random, rewrites)
			beyond := *r
			beyond.ReadingCache = &readingcache.Cache{IsOverBudget: true}
			for _, set := range []*PolicySet{linear, indexed} {
				if set.Decide(&beyond).Allowed && !set.Decide(r).Allowed {
					t.Fatalf("%s with %+v passes by its outline, but: %s", r.Path, r.Rewrite, Chain{{Enforced: set}}.Explain(r))
				}
			}
			isAllowed := linear.Decide(&beyond).Allowed
			// The fillers of a DENY policy may match an outline.
			if action == Allow && isAllowed != indexed.Decide(&beyond).Allowed {
				t.Fatalf("the index changes the decision for %s", r.Path)
			}
			readings, _ := beyond.ReadingCache.Readings.(*pathReadings)
			if isAllowed && readings != nil && readings.isUnknown() {
				allowedByOutline++
			}
		}
	}
	if allowedByOutline < 2000 {
		t.Errorf("%d requests pass by their outline, want at least 2000", allowedByOutline)
	}
}

func TestLongPathIsDecidedByItsOutline(t *testing.T) {
	list := strings.Repeat("11.5,48.1;", 4000)
	key := strings.Repeat("a", 8000) + `//b;c%2Fd%5Ce%252Ff/g`
	limit := &Reading{Cause: CausePathLimit}
	for _, c := range []struct {
		action      Action
		value, path string
		rewrite     PrefixRewrite
		want        *Reading
	}{
		{action: Allow, value: "/table/v1/*", path: "/table/v1/car/" + list},
		{action: Allow, value: "/table/{*}/{**}", path: "/table/v1/car/" + list},
		{action: Allow, value: "/table/v1/{*}/{*}", path: "/table/v1/car/" + list[:9000]},
		{action: Allow, value: "/table/v1/{*}/{*}", path: "/table/v1/car/" + list, want: limit},
		{action: Deny, value: "/metrics", path: "/table/v1/car/" + list},
		{action: Deny, value: "/{*}/admin/{**}", path: "/table/v1/car/" + list},
		{action: Deny, value: "*.bak", path: "/table/v1/car/" + list, want: limit},
		{action: Deny, value: "*.bak", path: "/bucket/" + key},
		{action: Deny, value: "/bucket/{*}/admin/{**}", path: "/bucket/" + key},
		{action: Deny, value: "/bucket/{*}/admin/{**}", path: "/bucket/x%2F%2541dmin/" + key, want: limit},
		{action: Deny, value: "/bucket/private*", path: "/bucket//" + key},
		{action: Deny, value: "/bucket/private*", path: "/bucket//Private" + key, want: limit},
		{action: Deny, value: "*.bak", path: "/bucket/x%252EBak%3F" + key, want: limit},
		{action: Deny, value: "/metrics", path: "/METRICS/;" + list, want: limit},
		{action: Deny, value: "/metrics", path: "/metrics.;" + list, want: limit},
		{action: Deny, value: "/metrics", path: "/x/%252e%252e/metrics;" + list, want: limit},
		{Deny, "/app/metrics", "/appmetrics;" + list, PrefixRewrite{Prefix: "/app", Replacement: "/"}, limit},
	} {
		r := readingRequest("cart", c.path)
		r.Rewrite = c.rewrite
		checkReading(t, c.action, pathClauses(c.value), r, c.want)
	}
}

// TestSearchFindsNoExpensiveRequest mutates the request for which a decision and its
// explanation have copied the most bytes. Each form of a path is a copy, so that count
// grows with any factor by which they are computed again.
func TestSearchFindsNoExpensiveRequest(t *testing.T) {
	otherHost := And{hostClause(Suffix(".internal")), &Not{pathClause("/open/*")}}
	office := &IP{Of: RemoteIP, Range: netip.MustParsePrefix("10.0.0.0/8")}
	denials := append(pathClauses("/admin* /{*}/internal/{**} *.bak"), otherHost, And{office, pathClause("/ops/*")})
	grants := append(pathClauses("/api/{*}/items/{*} /public/{**}/file *.ext"),
		And{&Not{office}, pathClause("/public/*"), &Not{pathClause("*/secrets")}})
	denySet, allowSet := setWithFillers(Deny, 10, denials...), setWithFillers(Allow, 10, grants...)
	chain := Chain{{Enforced: denySet, Shadow: denySet}, {Enforced: allowSet, Shadow: allowSet}}

	type input struct {
		unit, tail string
		size       int
		rewrite    PrefixRewrite
	}
	copiedBytes := func(in input) uint64 {
		r := readingRequest("Cart.:8080", "/public"+strings.Repeat(in.unit, in.size/len(in.unit))+in.tail)
		r.Rewrite = in.rewrite
		r.SourceIP = netip.MustParseAddr("192.0.2.1")
		r.RemoteIP = netip.MustParseAddr("203.0.113.7")
		r.CheckCallerAddress = true
		r.ReadingCache = &readingcache.Cache{}

		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		if v := chain.Decide(r); !v.Allowed {
			chain[v.Stage].Enforced.Why(r, 1000)
		}
		runtime.ReadMemStats(&after)
		return after.TotalAlloc - before.TotalAlloc
	}

	random := rand.New(rand.NewPCG(3, 3))
	units := strings.Fields(`/%C3%89 /A %41 /%25C3%2589 %20A /A%7C %E2%84%AA /a;b %2Fa`)
	pieces := strings.Fields(`/a // ;p %2F %5C %3B %252f ..%2F /..%2F . / ./ %20 %3F %2e /secrets /FILE .BAK`)
	rewrites := []PrefixRewrite{{}, {Prefix: "/public", Replacement: "/"}, {Prefix: "/pub", Replacement: "/"}}
	worst, mostBytes := input{unit: units[0], tail: "/a%2Fb./", size: 8000}, uint64(0)
	for range 400 {
		in := worst
		switch cut := random.IntN(len(in.tail) + 1); random.IntN(6) {
		case 0:
			in.unit = pick(random, units)
		case 1:
			in.size = 1000 * (1 + random.IntN(32))
		case 2:
			in.rewrite = pick(random, rewrites)
		case 3:
			in.tail = in.tail[:cut] + pick(random, pieces)
		default:
			in.tail = in.tail[:cut] + pick(random, pieces) + in.tail[cut:]
		}
		if n := copiedBytes(in); n > mostBytes {
			worst, mostBytes = in, n
		}
	}

	t.Logf("%d bytes for %+v", mostBytes, worst)
	if limit := uint64(64 * pathnorm.MaxAmbiguousBytes); mostBytes > limit {
		t.Errorf("deciding %+v copies %d bytes, want at most %d", worst, mostBytes, limit)
	}
}
