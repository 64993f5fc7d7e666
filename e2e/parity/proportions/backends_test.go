//go:build envoy

package proportions

import (
	"fmt"
	"io"
	"maps"
	"math"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/gowaypoint/gowaypoint/e2e/internal/sidebyside"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func TestMain(m *testing.M) { sidebyside.Main(m) }

type jsonObject = map[string]any

const (
	// requestsPerCase is the number of requests per case and proxy. Six
	// standard deviations are then at most 9 percentage points, and 4 for a
	// fraction of 5%.
	requestsPerCase = 1200

	// backendNames has one letter for each backend.
	backendNames = "abcdef"

	// unsampledTraceparent is a traceparent header that keeps a request from
	// being traced.
	unsampledTraceparent = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-00"
)

// expectedOutcomeFractions maps an outcome, such as the name of the backend
// that responded, to the fraction of requests that are expected to have it.
type expectedOutcomeFractions map[string]float64

// checkOutcomeFractions fails the test if the observed counts do not fit the
// expected fractions.
func checkOutcomeFractions(t *testing.T, proxy string, counts map[string]int, want expectedOutcomeFractions) {
	t.Helper()
	n := 0
	for outcome, count := range counts {
		n += count
		if want[outcome] == 0 && count > 0 {
			t.Errorf("%s: unexpected outcome %q for %d requests", proxy, outcome, count)
		}
	}
	for _, outcome := range slices.Sorted(maps.Keys(want)) {
		p := want[outcome]
		if got := float64(counts[outcome]) / float64(n); !(math.Abs(got-p) <= fractionTolerance(p, n)) {
			t.Errorf("%s: %q got %.3f of %d requests, want %.3f ± %.3f", proxy, outcome, got, n, p,
				fractionTolerance(p, n))
		}
	}
	t.Logf("%s: %v", proxy, counts)
}

// fractionTolerance returns how far an observed fraction may deviate from the
// probability p after n trials. The result is six standard deviations, plus 3/n
// to cover the skew for a small p.
func fractionTolerance(p float64, n int) float64 {
	return 6*math.Sqrt(p*(1-p)/float64(n)) + 3/float64(n)
}

// A backendSet holds the upstream servers of one proxy. Each server responds
// with its name.
type backendSet struct {
	addressByName map[rune]netip.AddrPort

	mu            sync.Mutex
	requestCounts map[string]int // by backend name and path, such as "b/mirror"
}

func startBackends(t *testing.T, ut *sidebyside.ProxyUnderTest) *backendSet {
	b := &backendSet{addressByName: map[rune]netip.AddrPort{}, requestCounts: map[string]int{}}
	for _, name := range backendNames {
		l := ut.Listen()
		b.addressByName[name] = l.Addr().(*net.TCPAddr).AddrPort()
		server := &http.Server{Handler: b.handler(string(name))}
		go func() { _ = server.Serve(l) }()
		t.Cleanup(func() { _ = server.Close() })
	}
	return b
}

// handler returns the handler of the named backend. It keeps the response open
// if the Hold-At header names that backend.
func (b *backendSet) handler(name string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		b.mu.Lock()
		b.requestCounts[name+r.URL.Path]++
		b.mu.Unlock()
		w.Header().Set("Backend", name)
		w.Header().Set("Saw-Traceparent", r.Header.Get("Traceparent"))
		if r.Header.Get("Hold-At") == name {
			_ = http.NewResponseController(w).Flush()
			<-r.Context().Done()
		}
	}
}

func (b *backendSet) requestCount(key string) int {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.requestCounts[key]
}

// buildLocalityEndpoints builds one LocalityLbEndpoints for each group. A group
// is a list of words:
//
//	a, a*3      backend a, with weight 1 or 3
//	-a, ~a      backend a, unhealthy or draining
//	weight=3    the weight of the locality
//	priority=1  the priority of the locality
func (b *backendSet) buildLocalityEndpoints(groups ...string) (all []any) {
	for i, group := range groups {
		locality := jsonObject{"locality": jsonObject{"zone": fmt.Sprint("zone", i)}}
		var endpoints []any
		for word := range strings.FieldsSeq(group) {
			if key, value, ok := strings.Cut(word, "="); ok {
				locality[strings.Replace(key, "weight", "load_balancing_weight", 1)] = mustAtoi(value)
				continue
			}
			name, weight, weighted := strings.Cut(strings.TrimLeft(word, "-~"), "*")
			address := b.addressByName[rune(name[0])]
			endpoint := jsonObject{"endpoint": jsonObject{"address": jsonObject{"socket_address": jsonObject{
				"address": address.Addr().Unmap().String(), "port_value": address.Port(),
			}}}}
			if weighted {
				endpoint["load_balancing_weight"] = mustAtoi(weight)
			}
			if status, ok := map[byte]string{'-': "UNHEALTHY", '~': "DRAINING"}[word[0]]; ok {
				endpoint["health_status"] = status
			}
			endpoints = append(endpoints, endpoint)
		}
		locality["lb_endpoints"] = endpoints
		all = append(all, locality)
	}
	return all
}

func mustAtoi(s string) int {
	n, err := strconv.Atoi(s)
	if err != nil {
		panic(err)
	}
	return n
}

// cluster returns a static cluster with the given settings.
func (b *backendSet) cluster(name string, settings jsonObject, groups ...string) jsonObject {
	c := jsonObject{
		"@type": "type.googleapis.com/envoy.config.cluster.v3.Cluster", "name": name, "type": "STATIC",
		"load_assignment": jsonObject{"cluster_name": name, "endpoints": b.buildLocalityEndpoints(groups...)},
	}
	maps.Copy(c, settings)
	return c
}

// sendRequest sends a request with the given header names and values. The
// caller must close the response body.
func sendRequest(t *testing.T, client *http.Client, path string, headers ...string) *http.Response {
	t.Helper()
	r, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://service/"+path, nil)
	testutil.NoError(t, err)
	r.Header.Set("Traceparent", unsampledTraceparent)
	for pair := range slices.Chunk(headers, 2) {
		if r.Header.Set(pair[0], pair[1]); pair[1] == "" {
			r.Header.Del(pair[0])
		}
	}
	response, err := client.Do(r)
	testutil.NoError(t, err)
	return response
}

// sendAndDrain is like sendRequest but reads and closes the response body.
func sendAndDrain(t *testing.T, client *http.Client, path string, headers ...string) *http.Response {
	t.Helper()
	response := sendRequest(t, client, path, headers...)
	defer func() { _ = response.Body.Close() }()
	if _, err := io.Copy(io.Discard, response.Body); err != nil {
		t.Fatal(err)
	}
	return response
}

// respondingBackendName returns the name of the backend that sent r, or the
// status code if r is a local reply.
func respondingBackendName(r *http.Response) string {
	if name := r.Header.Get("Backend"); name != "" {
		return name
	}
	return strconv.Itoa(r.StatusCode)
}
