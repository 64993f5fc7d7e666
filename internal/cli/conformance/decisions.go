package conformance

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"time"

	"github.com/gowaypoint/gowaypoint/telemetry/tap"
	"github.com/gowaypoint/gowaypoint/waypoint/admin"
)

// Decisions are the policies that decided requests, as the waypoint tells it on its admin port. Envoy does not.
type DecisionLog struct {
	mu            sync.Mutex
	requestsByKey map[string]*tap.Request // what asked names
}

// idPrefix begins the x-request-id of each request.
const requestIDPrefix = "waypoint-conformance-"

// Follow listens to what the waypoint with this admin port says of its requests, until the context ends. It returns nil for a waypoint that does not tell.
func WatchDecisions(ctx context.Context, address string) (*DecisionLog, error) {
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+address+"/tap", http.NoBody)
	if err != nil {
		return nil, err
	}
	resp, err := http.DefaultClient.Do(r) //nolint:bodyclose // it is, by who reads it
	if err != nil {
		return nil, fmt.Errorf("cannot reach the waypoint's admin port: %w", err)
	}
	if resp.StatusCode != http.StatusOK {
		return nil, resp.Body.Close()
	}
	d := &DecisionLog{requestsByKey: map[string]*tap.Request{}}
	go func() {
		defer func() { _ = resp.Body.Close() }() // it was read only
		lines := bufio.NewScanner(resp.Body)
		for lines.Scan() {
			var l admin.TapLine
			if json.Unmarshal(lines.Bytes(), &l) != nil || l.Request == nil {
				continue
			}
			name := l.Request.ID
			if l.Request.Method == "" {
				name = connectionKey(l.Request.Client, l.Request.Service, l.Request.Port)
			} else if !strings.HasPrefix(name, requestIDPrefix) {
				continue
			}
			d.mu.Lock()
			d.requestsByKey[name] = l.Request
			d.mu.Unlock()
		}
	}()
	return d, nil
}

// connection names one without HTTP, which has no ID: by the client, the Service and the port, on which the verdict depends. host is the Service's.
func connectionKey(client, host string, port uint16) string {
	labels := strings.SplitN(host, ".", 3) // name, namespace, and the mesh's domain
	return fmt.Sprint(client, " ", labels[:min(2, len(labels))], " ", port)
}

// asked is the name that the waypoint's word about a request is kept by.
func requestKey(r *Request) string {
	if !r.Query.TCP {
		return requestIDPrefix + r.ID
	}
	parts := strings.Split(r.Service, "/") // Service, namespace, name
	return connectionKey(r.Query.Identity(), parts[2]+"."+parts[1], r.Query.Port)
}

// settled is how long after the last answer the waypoint may take to tell of it: a busy one is late, and of some requests it never tells.
const tapReportTimeout = 3 * time.Second

// await returns when the waypoint has told of each request whose result may change by that, or has had its time.
func (d *DecisionLog) waitForReports(results []Result) {
	end := time.Now().Add(tapReportTimeout)
	for i := range results {
		if r := &results[i]; r.Outcome == NotTried && r.connReset || r.Outcome == Agrees && r.MatchingPolicy != "" {
			for d.lookup(&r.Request) == nil && time.Now().Before(end) {
				time.Sleep(10 * time.Millisecond)
			}
		}
	}
}

// told is what the waypoint has said of a request; nil: nothing.
func (d *DecisionLog) lookup(r *Request) *tap.Request {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.requestsByKey[requestKey(r)]
}

// Compare corrects results by what the waypoint has told. A request differs if the wrong policy decided it. A connection that was reset counts as refused if policy
// denied it. Compare waits up to three seconds for the waypoint, which tells of 100 requests a second at most; the other results stay as they are.
func (d *DecisionLog) UpdateResults(results []Result) {
	if d == nil {
		return
	}
	d.waitForReports(results)
	for i := range results {
		r := &results[i]
		reported := d.lookup(&r.Request)
		if reported != nil && r.Outcome == NotTried && r.connReset && reported.Verdict == "denied" {
			r.recordDenial()
		}
		if r.Outcome == Agrees && reported != nil && r.MatchingPolicy != "" && reported.Policy != r.MatchingPolicy {
			r.Outcome, r.Got = Differs, fmt.Sprintf("the decision is correct, but it should have been made by %s and "+
				"the waypoint reports %s", r.MatchingPolicy, cmp.Or(reported.Policy, "no policy"))
		}
	}
}
