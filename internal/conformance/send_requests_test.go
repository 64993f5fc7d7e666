package conformance

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func TestDifferingRequestIsRepeated(t *testing.T) {
	const agrees, differs = OutcomeAsExpected, OutcomeMismatch
	for _, c := range []struct {
		tries  []Outcome
		want   Outcome
		varied bool
	}{
		{[]Outcome{agrees}, agrees, false},
		{[]Outcome{differs, differs}, differs, false},
		{[]Outcome{differs, OutcomeFailed}, differs, false},
		{[]Outcome{differs, agrees, agrees, agrees}, agrees, true},
		{[]Outcome{differs, agrees, agrees, differs}, differs, true},
	} {
		synctest.Test(t, func(t *testing.T) {
			plan := &TestRequestPlan{Requests: []Request{{}}}
			sent := 0
			results, err := RunAndRepeat(t.Context(), plan, func(*TestRequestPlan) ([]Result, error) {
				sent++
				return []Result{{Outcome: c.tries[sent-1]}}, nil
			})
			testutil.NoError(t, err)
			var text strings.Builder
			testutil.NoError(t, NewReport(Findings{Plan: plan, Results: results, SendsRequests: true}).WriteText(&text))
			if sent != len(c.tries) || results[0].Outcome != c.want || strings.Contains(text.String(), "varied") != c.varied {
				t.Errorf("%v: got %s after %d tries, want %s and varied = %t:\n%s", c.tries, results[0].Outcome, sent, c.want, c.varied, &text)
			}
		})
	}
}

// requestFrom returns "GET /" over HTTP/1.1 from a service account of shop.
func requestFrom(account string) Request {
	r := Request{Service: "Service/shop/cart", ServiceAddr: netip.MustParseAddrPort("10.96.0.7:80")}
	r.Protocol = protocolHTTP1
	r.Query.ClientIdentity = "cluster.local/ns/shop/sa/" + account
	r.Query.Method = http.MethodGet
	r.Query.Host = "cart"
	r.Query.Path = "/"
	return r
}

func TestRepeatsCoverOneService(t *testing.T) {
	const agrees, differs = OutcomeAsExpected, OutcomeMismatch
	plan := &TestRequestPlan{Requests: []Request{{Service: "a", ID: "1"}, {Service: "a", ID: "2"}, {Service: "b", ID: "3"}}}
	errRun := errors.New("the run failed")
	for name, test := range map[string]struct {
		runs    [][]Outcome // nil for a run that fails
		want    Outcome
		wantErr error
	}{
		"the fault moves to another request": {runs: [][]Outcome{{differs, agrees, agrees}, {agrees, differs}}, want: differs},
		"another request has no response": {
			runs: [][]Outcome{{differs, agrees, agrees}, {agrees, OutcomeFailed}, {agrees, agrees}, {agrees, agrees}},
			want: agrees,
		},
		"the first run fails": {runs: [][]Outcome{nil}, wantErr: errRun},
		"a repeat fails":      {runs: [][]Outcome{{differs, agrees, agrees}, nil}, wantErr: errRun},
	} {
		synctest.Test(t, func(t *testing.T) {
			results, err := RunAndRepeat(t.Context(), plan, func(p *TestRequestPlan) (results []Result, _ error) {
				outcomes := test.runs[0]
				test.runs = test.runs[1:]
				if outcomes == nil {
					return nil, errRun
				}
				if len(p.Requests) != len(outcomes) {
					t.Fatalf("%s: a run has %d requests, want %d", name, len(p.Requests), len(outcomes))
				}
				for i, r := range p.Requests {
					results = append(results, Result{Request: r, Outcome: outcomes[i]})
				}
				return results, nil
			})
			if !errors.Is(err, test.wantErr) || (err == nil && results[0].Outcome != test.want) {
				t.Errorf("%s: got %+v and %v, want %q and %v", name, results, err, test.want, test.wantErr)
			}
		})
	}
}

// A limitedIssuer has no certificate for the service account "forbidden".
type limitedIssuer struct{ CertIssuer }

func (i limitedIssuer) Issue(identity string) (tls.Certificate, error) {
	if strings.HasSuffix(identity, "/forbidden") {
		return tls.Certificate{}, ErrIdentityUnavailable
	}
	return i.CertIssuer.Issue(identity)
}

func TestOutcomesOfConnections(t *testing.T) {
	var tunnels atomic.Int32
	waypoint := http.HandlerFunc(func(w http.ResponseWriter, connect *http.Request) {
		tunnels.Add(1)
		w.(http.Flusher).Flush()
		var served atomic.Int32
		serveTunnel(w, connect, func(w http.ResponseWriter, r *http.Request) {
			isFirst := served.Add(1) == 1
			if r.URL.Path == "/reset" || (r.URL.Path == "/once" && !isFirst) {
				panic(http.ErrAbortHandler)
			}
			if r.URL.Path == "/stream" {
				w.(http.Flusher).Flush()
				<-r.Context().Done()
				return
			}
			http.Error(w, deniedBody, http.StatusForbidden)
		})
	})
	for name, test := range map[string]struct {
		request     func(*Request)
		client      func(*Client)
		want        Outcome
		wantTunnels int32
	}{
		"new connections":   {want: OutcomeAsExpected, wantTunnels: 2},
		"reused connection": {request: func(r *Request) { r.Reused = true }, want: OutcomeAsExpected, wantTunnels: 1},
		"closed between requests": {
			request: func(r *Request) {
				r.Reused = true
				r.Query.Path = "/once"
			},
			want:        OutcomeAsExpected,
			wantTunnels: 2,
		},
		"no response": {request: func(r *Request) { r.Query.Path = "/reset" }, want: OutcomeFailed, wantTunnels: 2},
		"reset of an odd request": {
			request: func(r *Request) {
				r.mayReject = true
				r.Query.Path = "/reset"
			},
			want:        OutcomeAsExpected,
			wantTunnels: 2,
		},
		"endless response": {request: func(r *Request) { r.Query.Path = "/stream" }, want: OutcomeMismatch, wantTunnels: 2},
		"no certificate":   {request: func(r *Request) { *r = requestFrom("forbidden") }, want: OutcomeNotTried},
		"another waypoint": {client: func(c *Client) { c.WaypointIdentity = "ns/shop/sa/other" }, want: OutcomeFailed},
		"no connection": {
			client: func(c *Client) {
				c.Dial = func(context.Context, string) (net.Conn, error) { return nil, net.ErrClosed }
			},
			want: OutcomeFailed,
		},
	} {
		t.Run(name, func(t *testing.T) {
			tunnels.Store(0)
			r := requestFrom("web")
			if test.request != nil {
				test.request(&r)
			}
			c := clientOf(t, waypoint)
			c.Issuer = limitedIssuer{c.Issuer}
			var progress []int
			c.Progress = func(done, _ int) { progress = append(progress, done) }
			if test.client != nil {
				test.client(c)
			}
			results, err := Run(t.Context(), &TestRequestPlan{Requests: []Request{r, r}}, c, 1e6)
			testutil.NoError(t, err)
			if Count(results, test.want) != 2 {
				t.Errorf("got %+v, want the outcome %q twice", results, test.want)
			}
			if got := tunnels.Load(); got != test.wantTunnels {
				t.Errorf("the client opened %d tunnels, want %d", got, test.wantTunnels)
			}
			if !slices.Equal(progress, []int{1, 2}) {
				t.Errorf("the progress was %v, want each request", progress)
			}
		})
	}
}

func TestRunKeepsItsRate(t *testing.T) {
	plan := &TestRequestPlan{Requests: slices.Repeat([]Request{requestFrom("forbidden")}, 20)}
	for perSecond, want := range map[float64]time.Duration{0: time.Second, 0.5: 40 * time.Second} {
		synctest.Test(t, func(t *testing.T) {
			began := time.Now()
			_, err := Run(t.Context(), plan, &Client{Issuer: limitedIssuer{}}, perSecond)
			testutil.NoError(t, err)
			if took := time.Since(began); took != want {
				t.Errorf("at the rate %v, 20 requests took %v, want %v", perSecond, took, want)
			}
			ctx, cancel := context.WithTimeout(t.Context(), want/2)
			defer cancel()
			results, err := Run(ctx, plan, &Client{Issuer: limitedIssuer{}}, perSecond)
			if err == nil || Count(results, OutcomeNotTried) == len(results) {
				t.Errorf("a canceled run returned %v after %d requests", err, Count(results, OutcomeNotTried))
			}
		})
	}
}
