package traffic_test

import (
	"bytes"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/proxypath"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/tools/policy/traffic"
)

// A sentRequest is a request to the Service shop/app. client is an account in the namespace web.
type sentRequest struct{ client, method, path string }

func (r sentRequest) principal() string { return "cluster.local/ns/web/sa/" + r.client }

// A suggestion holds the policies for a log.
type suggestion struct {
	t         *testing.T
	generator *traffic.PolicyGenerator
	policies  []traffic.GeneratedPolicy
	evaluator proxypath.Evaluator
}

func suggestFor(t *testing.T, requests []sentRequest) *suggestion {
	t.Helper()
	var log strings.Builder
	for _, r := range requests {
		fmt.Fprintf(&log, `{"method":%q,"path":%q,"code":200,"cluster":"inbound-vip|80|http|app.shop.svc.cluster.local","principal":"spiffe://%s"}`+"\n",
			r.method, r.path, r.principal())
	}
	s := &suggestion{t: t, generator: &traffic.PolicyGenerator{}}
	reader := testutil.Must(traffic.NewLogReader(traffic.LogReaderOptions{}))
	testutil.NoError(t, reader.Read("access.log", strings.NewReader(log.String()), s.generator.Add))
	s.policies = s.generator.Policies()
	testutil.NoError(t, s.generator.CheckCallers(s.policies))

	var text bytes.Buffer
	testutil.NoError(t, traffic.WriteYAML(&text, s.policies, nil))
	s.evaluator.Manifests = testutil.Must(manifest.Read([]manifest.SourceFile{{Name: "p.yaml", Data: text.Bytes()}}, manifest.Options{}))
	return s
}

// allows reports whether the written policies allow r on gowaypoint.
func (s *suggestion) allows(r sentRequest) bool {
	q := query.Query{ClientIdentity: r.principal(), Method: r.method, Path: r.path}
	q.Prediction = query.GowaypointEverywhere
	result, err := s.evaluator.Evaluate(proxypath.Options{AssumeEnforced: true}, &q)
	testutil.NoError(s.t, err)
	decision, _ := result.PolicyDecision()
	return decision == proxypath.Allow
}

// productName returns a different name for each i below 400. None has the form of an ID.
func productName(i int) string { return fmt.Sprintf("red-%c%c", 'g'+i/20, 'g'+i%20) }

// requestsFor returns a request for each of the names with an index from first to before end.
func requestsFor(client, method, pattern string, first, end int) (all []sentRequest) {
	for i := first; i < end; i++ {
		all = append(all, sentRequest{client, method, fmt.Sprintf(pattern, productName(i))})
	}
	return all
}

// TestLearnedWildcardsOfRandomLogs verifies that the policies allow each logged request, and
// that only the senders of many values get a wildcard.
func TestLearnedWildcardsOfRandomLogs(t *testing.T) {
	const names, manyValues = 40, 21
	for seed := range uint64(testutil.Scaled(100)) {
		random := rand.New(rand.NewPCG(seed, 0))
		var log []sentRequest
		valueCounts := map[sentRequest]int{} // by the pattern of the paths
		for _, client := range []string{"a", "b", "c"} {
			for _, method := range []string{"GET", "PUT", "DELETE"} {
				for _, pattern := range []string{"/products/%s", "/users/%s/profile"} {
					count := []int{0, 0, 1, 3, manyValues - 1, manyValues, 30}[random.IntN(7)]
					valueCounts[sentRequest{client, method, pattern}] = count
					for _, i := range random.Perm(names)[:count] {
						log = append(log, requestsFor(client, method, pattern, i, i+1)...)
					}
				}
			}
		}

		s := suggestFor(t, log)
		sent := map[sentRequest]bool{}
		sentPaths := map[[2]string]bool{} // by principal
		for _, r := range log {
			sent[r] = true
			sentPaths[[2]string{r.principal(), r.path}] = true
			if !s.allows(r) {
				t.Fatalf("seed %d: the policies deny the logged request %v", seed, r)
			}
		}
		for sender, count := range valueCounts {
			unseen := requestsFor(sender.client, sender.method, sender.path, names, names+1)[0]
			if got, want := s.allows(unseen), count >= manyValues; got != want {
				t.Fatalf("seed %d: after %d values, allows(%v) = %t, want %t", seed, count, unseen, got, want)
			}
			for _, r := range requestsFor(sender.client, sender.method, sender.path, 0, names) {
				if count < manyValues && !sent[r] && s.allows(r) {
					t.Fatalf("seed %d: the policies allow %v, which was not sent", seed, r)
				}
			}
		}
		for excluded := range s.notPaths() {
			if sentPaths[excluded] {
				t.Fatalf("seed %d: %s sent %s, which is in its notPaths", seed, excluded[0], excluded[1])
			}
		}
	}
}

// notPaths returns each pair of a principal and a path that its rule excludes.
func (s *suggestion) notPaths() map[[2]string]bool {
	all := map[[2]string]bool{}
	for _, rule := range s.policies[0].Rules {
		for _, op := range rule.Operations {
			for _, principal := range rule.Principals {
				for _, path := range op.NotPaths {
					all[[2]string{principal, path}] = true
				}
			}
		}
	}
	return all
}

func TestWildcardExcludesOnlyPathsOfOtherClients(t *testing.T) {
	log := append(requestsFor("front", "GET", "/users/%s", 0, 25),
		sentRequest{"console", "GET", "/users/admin"}, sentRequest{"probe", "GET", "/users/" + productName(3)})
	got := slices.Collect(maps.Keys(suggestFor(t, log).notPaths()))
	if want := [][2]string{{"cluster.local/ns/web/sa/front", "/users/admin"}}; !slices.Equal(got, want) {
		t.Errorf("notPaths = %v, want %v", got, want)
	}
}

func TestGRPCMethodsStayLiteral(t *testing.T) {
	log := []sentRequest{{"job", "POST", "/shop.Reports/Export20240101"}}
	for i := range 60 {
		call := sentRequest{"front", "POST", "/shop.Cart/Get_" + productName(i)[len("red-"):]}
		log = append(log, call, call)
	}
	s := suggestFor(t, log)
	for _, r := range []sentRequest{{"front", "POST", "/shop.Cart/Empty"}, {"job", "POST", "/shop.Reports/Delete"}} {
		if s.allows(r) {
			t.Errorf("the policies allow %v, which was not sent", r)
		}
	}
	if warning := s.generator.LiteralValuesWarning(s.policies); warning != "" {
		t.Errorf("got the warning %q, want none", warning)
	}
}

func TestIDsAreNoGRPCMethods(t *testing.T) {
	for _, path := range []string{"/Orders/123", "/Orders/a3f9c2d81e44"} {
		if s := suggestFor(t, []sentRequest{{"front", "POST", path}}); !s.allows(sentRequest{"front", "POST", "/Orders/456"}) {
			t.Errorf("POST %s gets no wildcard", path)
		}
	}
}

func TestLiteralValuesWarning(t *testing.T) {
	const products, wildcard = "/products/%s", `"/products/{*}" for "Service/shop/app"`
	reader := requestsFor("front", "GET", products, 0, 25)
	var shoppers []sentRequest
	for i := range 30 {
		shoppers = append(shoppers, requestsFor(fmt.Sprint("shopper", i), "GET", products, 3*i, 3*i+3)...)
	}
	for name, c := range map[string]struct {
		log  []sentRequest
		want int
	}{
		"many clients with three values": {shoppers, 1},
		"three values beside many":       {slices.Concat(reader, requestsFor("job", "DELETE", products, 0, 3)), 1},
		"two values beside many":         {slices.Concat(reader, requestsFor("job", "DELETE", products, 0, 2)), 0},
		"few values in all":              {requestsFor("job", "DELETE", products, 0, 20), 0},
		"only a wildcard":                {reader, 0},
	} {
		s := suggestFor(t, c.log)
		warning := s.generator.LiteralValuesWarning(s.policies)
		if got := strings.Count(warning, wildcard); got != c.want || (warning == "") != (c.want == 0) {
			t.Errorf("%s: got the warning %q, want the wildcard %d times", name, warning, c.want)
		}
	}
}
