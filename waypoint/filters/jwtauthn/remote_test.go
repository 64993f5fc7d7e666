package jwtauthn

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/cluster"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	. "github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
)

// keyServer answers with the same body until a test has another one.
type keyServer struct {
	*httptest.Server
	body  atomic.Pointer[string] // "": 503
	asked atomic.Int32
	held  atomic.Pointer[chan struct{}] // answers wait for its end, if there is one
}

func (s *keyServer) says(body string) { s.body.Store(&body) }

func (s *keyServer) hold() {
	c := make(chan struct{})
	s.held.Store(&c)
}

func (s *keyServer) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	s.asked.Add(1)
	if held := s.held.Load(); held != nil {
		select {
		case <-*held:
		case <-r.Context().Done():
			return
		}
	}
	if r.URL.RequestURI() != "/keys?a=1" || r.Host != "keys.example" {
		http.NotFound(w, r)
		return
	}
	if body := *s.body.Load(); body != "" {
		_, _ = w.Write([]byte(body))
		return
	}
	w.WriteHeader(http.StatusServiceUnavailable)
}

// newKeyServer returns a server, and clusters of which "keys" leads to it.
func newKeyServer(t *testing.T, body string) (*keyServer, *cluster.Manager) {
	s := &keyServer{}
	s.says(body)
	s.Server = httptest.NewServer(s)
	t.Cleanup(s.Close)
	m := cluster.NewManager(cluster.Options{})
	t.Cleanup(m.Close)
	at := s.Listener.Addr().String()
	const many = 1 << 30
	m.Update(&compiled.Program{Clusters: map[string]*compiled.Cluster{"keys": {
		Name: "keys", Limits: compiled.CircuitBreakers{MaxConnections: many, MaxPending: many, MaxRequests: many, MaxRetries: many},
		Endpoints: []*compiled.Endpoint{{Key: at, Display: at, Address: netip.MustParseAddrPort(at), Weight: 1, Hops: []compiled.Hop{{Dial: at}}}},
	}}})
	return s, m
}

func fromServer(fields string) string {
	return `{"issuer":"me","remote_jwks":{"http_uri":{"uri":"http://keys.example/keys?a=1","cluster":"keys","timeout":"5s"}` + fields + `}}`
}

// remoteOf is the source of the filter's only provider.
func remoteOf(f filter.HTTP) *remote { return f.(*httpFilter).single.remote }

// Many requests wait for one fetch, and a push does not make another one necessary.
func TestOneFetchForAll(t *testing.T) {
	s, clusters := newKeyServer(t, newIssuer().keys(t, "RS256"))
	s.hold()
	w := newWorld(clusters)
	f := w.filter(t, fromServer(""), "")
	token := bearer(w.sign(t, "RS256", `{"iss":"me"}`))
	var wg sync.WaitGroup
	for range 50 {
		wg.Go(func() {
			if got := outcome(f, New("GET", "/", token)); got != "" {
				t.Error(got)
			}
		})
	}
	for s.asked.Load() == 0 {
		time.Sleep(time.Millisecond)
	}
	close(*s.held.Load())
	wg.Wait()
	pushed := w.filter(t, fromServer(""), `,"strip_failure_response":true`)
	if got := outcome(pushed, New("GET", "/", token)); got != "" || s.asked.Load() != 1 {
		t.Errorf("%q after %d fetches", got, s.asked.Load())
	}
}

// A token of an unknown key has the keys fetched once, if they are not new.
func TestUnknownKey(t *testing.T) {
	s, clusters := newKeyServer(t, newIssuer().keys(t, "RS256"))
	w := newWorld(clusters)
	f := w.filter(t, fromServer(""), "")
	rotated := bearer(w.sign(t, "ES256", `{"iss":"me"}`))
	for range 3 {
		if got := outcome(f, New("GET", "/", rotated)); got != "401 "+unknownKey.String() || s.asked.Load() != 1 {
			t.Fatalf("%q after %d fetches", got, s.asked.Load())
		}
	}
	s.says(w.keys(t, "RS256", "ES256"))
	remoteOf(f).latest.Load().at = time.Now().Add(-unknownKeyPause)
	if got := outcome(f, New("GET", "/", rotated)); got != "" || s.asked.Load() != 2 {
		t.Errorf("after the rotation: %q after %d fetches", got, s.asked.Load())
	}
}

// A key that is withdrawn is good for no token that it has signed, though that was seen before.
func TestWithdrawnKey(t *testing.T) {
	s, clusters := newKeyServer(t, newIssuer().keys(t, "RS256", "ES256"))
	w := newWorld(clusters)
	f := w.filter(t, fromServer(""), "")
	token := bearer(w.sign(t, "RS256", `{"iss":"me"}`))
	if got := outcome(f, New("GET", "/", token)); got != "" {
		t.Fatal(got)
	}
	s.says(w.keys(t, "ES256"))
	remoteOf(f).latest.Load().expires = time.Now()
	if got := outcome(f, New("GET", "/", token)); got != "401 "+unknownKey.String() {
		t.Errorf("%q", got)
	}
}

// Without keys that are good now, all tokens are refused; requests that need none go on.
func TestNoKeys(t *testing.T) {
	w0 := newIssuer()
	for _, body := range []string{"", "{", `{"keys":[]}`, "<html>", strings.Repeat("[", 10_000)} {
		s, clusters := newKeyServer(t, body)
		w := newWorld(clusters)
		f := w.filter(t, fromServer(""), `,"rules":[{"match":{"prefix":"/"},"requires":{"requires_any":{"requirements":[{"provider_name":"p"},{"allow_missing":{}}]}}}]`)
		remoteOf(f).pause = time.Hour // until the test ends it
		token := bearer(w.sign(t, "RS256", `{"iss":"me"}`))
		for range 3 {
			if got := outcome(f, New("GET", "/", token)); got != "401 Jwks remote fetch is failed" {
				t.Errorf("%.10q: %q", body, got)
			}
		}
		if got := outcome(f, New("GET", "/")); got != "" || s.asked.Load() != 1 {
			t.Errorf("%.10q: %q after %d fetches", body, got, s.asked.Load())
		}
		s.says(w0.keys(t, "RS256"))
		remoteOf(f).again = time.Now()
		if got := outcome(f, New("GET", "/", token)); got != "" {
			t.Errorf("%.10q: afterwards %q", body, got)
		}
	}
}

// Keys that are about to expire are renewed while requests go on with them, and are no longer good when that fails for too long.
func TestRenewal(t *testing.T) {
	s, clusters := newKeyServer(t, newIssuer().keys(t, "RS256"))
	w := newWorld(clusters)
	f := w.filter(t, fromServer(""), "")
	token := bearer(w.sign(t, "RS256", `{"iss":"me"}`))
	ask := func() string { return outcome(f, New("GET", "/", token)) }
	if got := ask(); got != "" {
		t.Fatal(got)
	}
	r := remoteOf(f)
	r.latest.Load().renew = time.Now()
	old := r.latest.Load()
	if got := ask(); got != "" {
		t.Errorf("while keys are renewed: %q", got)
	}
	for r.latest.Load() == old {
		time.Sleep(time.Millisecond)
	}
	if r.latest.Load().set != old.set {
		t.Error("the same keys are other ones")
	}
	s.says("")
	r.latest.Load().expires = time.Now()
	if got := ask(); got != "401 Jwks remote fetch is failed" {
		t.Errorf("with expired keys: %q", got)
	}
}

// A fetch takes no longer than it may, is tried again as often as the configuration says, and a client that leaves waits for nothing.
func TestSlowKeys(t *testing.T) {
	s, clusters := newKeyServer(t, "")
	w := newWorld(clusters)
	token := bearer(w.sign(t, "RS256", `{"iss":"me"}`))
	f := w.filter(t, fromServer(`,"retry_policy":{"num_retries":3,"retry_back_off":{"base_interval":"0.001s"}}`), "")
	if outcome(f, New("GET", "/", token)); s.asked.Load() != 4 {
		t.Errorf("%d attempts", s.asked.Load())
	}
	s.hold()
	f = w.filter(t, strings.Replace(fromServer(""), `"5s"`, `"0.05s"`, 1), "")
	if got := outcome(f, New("GET", "/", token)); got != "401 Jwks remote fetch is failed" {
		t.Errorf("%q", got)
	}
	f = w.filter(t, fromServer(`,"cache_duration":"60s"`), "")
	x := New("GET", "/", token)
	LifeOf(x).Leaves = make(chan struct{})
	close(LifeOf(x).Leaves)
	if a := f.Request(x); a != filter.Abandon {
		t.Errorf("a client that left: %v", a)
	}
}

// With async_fetch the keys are there before anybody asks.
func TestBackgroundFetch(t *testing.T) {
	s, clusters := newKeyServer(t, newIssuer().keys(t, "RS256"))
	w := newWorld(clusters)
	f := w.filter(t, fromServer(`,"async_fetch":{"failed_refetch_duration":"0.001s"},"cache_duration":"0.01s"`), "")
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	for s.asked.Load() < 3 && ctx.Err() == nil {
		time.Sleep(time.Millisecond)
	}
	if remoteOf(f).latest.Load() == nil {
		t.Error("no keys")
	}
}

// Verified tokens take no more memory than is stated.
func TestTokensAreBounded(t *testing.T) {
	var c tokens
	const size = 10_000
	for i := range 5 * mostTokens / size {
		c.put(1, &accepted{text: fmt.Sprint(i), size: size})
		if c.get(1, "0") == nil {
			t.Fatalf("a token that is in use is forgotten after %d others", i)
		}
	}
	if n := (len(c.young) + len(c.old)) * size; n > mostTokens {
		t.Errorf("%d bytes", n)
	}
	if c.get(1, "1") != nil {
		t.Error("nothing is forgotten")
	}
}

func TestKeysThatAreNotUnderstood(t *testing.T) {
	var set struct{ Keys []map[string]any }
	if err := json.Unmarshal([]byte(newIssuer().keys(t, "RS256", "ES256")), &set); err != nil {
		t.Fatal(err)
	}
	set.Keys = append(set.Keys, map[string]any{"kty": "AKP"}, map[string]any{"kty": "EC", "crv": "P-256", "x": "AA", "y": "AA"}, map[string]any{"kty": "RSA", "alg": "ES256", "n": "AQAB", "e": "AQAB"})
	set.Keys[0]["x5c"] = []string{"a certificate that is out of date"}
	delete(set.Keys[1], "crv")
	text, _ := json.Marshal(map[string]any{"keys": set.Keys})
	if k, err := parseKeys(text); err != nil || len(k.keys) != 2 {
		t.Errorf("%v, %v", k, err)
	}
}
