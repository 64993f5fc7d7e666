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

// A DecisionLog records which policy decided each test request, as reported by
// the /tap endpoint on the waypoint's admin port. Envoy has no such endpoint.
type DecisionLog struct {
	mu            sync.Mutex
	requestsByKey map[string]*tap.Request // keyed by requestKey
}

// requestIDPrefix is the prefix of the x-request-id header of every test
// request.
const requestIDPrefix = "waypoint-conformance-"

// WatchDecisions records the decisions that the waypoint reports on the admin
// port at address, until ctx is canceled. It returns nil if the waypoint does
// not serve /tap.
func WatchDecisions(ctx context.Context, address string) (*DecisionLog, error) {
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+address+"/tap", http.NoBody)
	if err != nil {
		return nil, err
	}
	resp, err := http.DefaultClient.Do(r) //nolint:bodyclose // the goroutine below closes the body
	if err != nil {
		return nil, fmt.Errorf("cannot reach the waypoint's admin port: %w", err)
	}
	if resp.StatusCode != http.StatusOK {
		return nil, resp.Body.Close()
	}
	d := &DecisionLog{requestsByKey: map[string]*tap.Request{}}
	go func() {
		defer func() { _ = resp.Body.Close() }() // the body was only read
		lines := bufio.NewScanner(resp.Body)
		for lines.Scan() {
			var l admin.TapStreamMessage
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

// connectionKey returns the key under which a [DecisionLog] stores the decision
// for a TCP connection, which has no request ID. The key consists of the
// client's identity, the Service's host name and the port.
func connectionKey(client, host string, port uint16) string {
	labels := strings.SplitN(host, ".", 3) // name, namespace and cluster domain
	return fmt.Sprint(client, " ", labels[:min(2, len(labels))], " ", port)
}

// requestKey returns the key under which a [DecisionLog] stores the waypoint's
// report about r.
func requestKey(r *Request) string {
	if !r.Query.IsTCPConnection {
		return requestIDPrefix + r.ID
	}
	parts := strings.Split(r.Service, "/") // kind, namespace and name
	return connectionKey(r.Query.Identity(), parts[2]+"."+parts[1], r.Query.Port)
}

// tapReportTimeout is how long to wait for the waypoint's reports after the
// last response. A busy waypoint reports late, and some requests are never
// reported.
const tapReportTimeout = 3 * time.Second

// waitForTapReports waits until the waypoint's /tap admin endpoint has reported
// the test requests in results, or until tapReportTimeout has passed. A report
// names the policy that decided the request.
//
// It waits only for requests whose test outcome could still change. These are
// connections that were reset for an unknown reason, and requests that a
// specific policy was expected to decide.
func (d *DecisionLog) waitForTapReports(results []Result) {
	end := time.Now().Add(tapReportTimeout)
	for i := range results {
		r := &results[i]
		if r.isUnexplainedReset() || r.needsDecidingPolicy() {
			for d.lookup(&r.Request) == nil && time.Now().Before(end) {
				time.Sleep(tapPollInterval)
			}
		}
	}
}

const tapPollInterval = 10 * time.Millisecond

func (r *Result) isUnexplainedReset() bool { return r.Outcome == OutcomeUnknown && r.connReset }

// needsDecidingPolicy reports whether r is correct only if a certain policy decided it.
func (r *Result) needsDecidingPolicy() bool {
	hasOnePolicy := r.MatchingAuthzPolicyName != "" && !r.mayReject && !r.policyMayDiffer
	return r.Outcome == OutcomeAsExpected && hasOnePolicy
}

// lookup returns the waypoint's report about r, or nil if there is none.
func (d *DecisionLog) lookup(r *Request) *tap.Request {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.requestsByKey[requestKey(r)]
}

// UpdateResults corrects the test results using the decisions that the waypoint
// reported on /tap. A result becomes [OutcomeMismatch] if the wrong policy made
// the decision. A reset connection is treated as denied if the waypoint
// reported a denial.
//
// UpdateResults waits up to three seconds for the reports. The waypoint reports
// at most 100 requests per second, and results without a report are left
// unchanged. If d is nil, UpdateResults does nothing.
func (d *DecisionLog) UpdateResults(results []Result) {
	if d == nil {
		return
	}
	d.waitForTapReports(results)
	for i := range results {
		r := &results[i]
		reported := d.lookup(&r.Request)
		if reported == nil {
			continue
		}
		if r.isUnexplainedReset() && reported.Verdict == "denied" {
			r.recordDenial()
		}
		if r.needsDecidingPolicy() && reported.Policy != r.MatchingAuthzPolicyName {
			r.Outcome = OutcomeMismatch
			r.Explanation = fmt.Sprintf("the decision is correct, but it should have been made by %s and the waypoint reports %s",
				r.MatchingAuthzPolicyName, cmp.Or(reported.Policy, "no policy"))
		}
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	clear(d.requestsByKey) // a repeat gets a report of its own
}
