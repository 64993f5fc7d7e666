package demo

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"text/tabwriter"
	"time"
	"uuid"

	"github.com/gowaypoint/gowaypoint/internal/shared/plural"
	"github.com/gowaypoint/gowaypoint/internal/tools/demo/manifests"
)

// ErrUnexpectedResponse is returned by [RunScenarioOnce] if any response
// differs from the expected one.
var ErrUnexpectedResponse = errors.New("some responses were not as expected")

// A scriptedRequestResult holds the response to one scripted request of
// "waypoint demo --once", and how it differs from the expected response.
type scriptedRequestResult struct {
	stepTitle string
	scriptedRequest
	status              int
	body                string
	responseCodeDetails string // response code details from the access log
	mismatch            string // empty if the response is as expected
}

// RunScenarioOnce starts the demo, runs the built-in scenario, prints a table
// of the results, and stops the demo. It returns [ErrUnexpectedResponse] if any
// response differs from the expected one.
func RunScenarioOnce(ctx context.Context, o Options) error {
	return runScenario(ctx, o, scriptedDemoSteps)
}

func runScenario(ctx context.Context, o Options, scenario []scenarioStep) error {
	if len(o.ManifestPaths) > 0 {
		return errors.New("--once runs a built-in scenario and cannot be used with -f")
	}
	base, err := embeddedFiles("default")
	if err != nil {
		return err
	}
	began := time.Now()
	d, err := startEnvironment(ctx, o, base)
	if err != nil {
		return err
	}
	defer d.Close()
	fmt.Fprintf(o.Out, "started the control plane, CA, waypoint, client and destination in %s\n\n",
		time.Since(began).Round(time.Millisecond))
	var results []*scriptedRequestResult
	byID := map[string]*scriptedRequestResult{}
	seen := d.requestLog.subscribeToCompletedRequests()
	for _, st := range scenario {
		files, err := st.manifestFiles(base)
		if err != nil {
			return err
		}
		if err := d.applyManifests(ctx, files); err != nil {
			return fmt.Errorf("step %q: %w", st.title, err)
		}
		for _, p := range st.requests {
			r := &scriptedRequestResult{stepTitle: st.title, scriptedRequest: p}
			id := uuid.NewV4().String()
			byID[requestIDKey(id)] = r
			results = append(results, r)
			if err := d.sendScriptedRequest(ctx, r, id); err != nil {
				r.mismatch = err.Error()
			}
		}
	}
	collectResponseCodeDetails(ctx, seen, byID)
	bad := 0
	for _, r := range results {
		r.compareWithExpected()
		if r.mismatch != "" {
			bad++
		}
	}
	printScriptedRequestResults(o.Out, results)
	if err := d.waitForSpans(o.Out); err != nil {
		return err
	}
	fmt.Fprintf(o.Out, "%d of %d as expected\n", len(results)-bad, len(results))
	if bad > 0 {
		fmt.Fprintf(o.Out, "waypoint log: %s\n", d.logFile)
		return ErrUnexpectedResponse
	}
	d.removeLogFile()
	return nil
}

// manifestFiles returns the manifests that are active during the step.
func (st *scenarioStep) manifestFiles(base []manifests.File) ([]manifests.File, error) {
	isRemoved := func(f manifests.File) bool { return f.Name == st.manifestFileToRemove }
	files := slices.DeleteFunc(slices.Clone(base), isRemoved)
	if st.extraManifestFile == "" {
		return files, nil
	}
	data, err := embeddedManifests.ReadFile("once/" + st.extraManifestFile)
	return append(files, manifests.File{Name: st.extraManifestFile, Data: data}), err
}

// scriptedRequestTimeout is the time limit for one request of "waypoint demo
// --once". It is generous, because all traffic is local.
const scriptedRequestTimeout = 10 * time.Second

// sendScriptedRequest sends the request of r to the demo's listener, as curl
// would, and stores the response in r. If the response is expected from a
// particular backend, it repeats the request until that backend responds.
func (d *runningDemo) sendScriptedRequest(ctx context.Context, r *scriptedRequestResult, id string) error {
	ctx, cancel := context.WithTimeout(ctx, scriptedRequestTimeout)
	defer cancel()
	c := &http.Client{CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }}
	defer c.CloseIdleConnections()
	// Load balancing may pick any endpoint, so a probe that expects a
	// particular version repeats the request until that version responds.
	for try := 0; ; try++ {
		req, err := http.NewRequestWithContext(ctx, r.method, "http://"+d.requestFrontend.addr()+r.path,
			strings.NewReader(""))
		if err != nil {
			return err
		}
		req.Header.Set("X-Request-Id", id)
		req.Header.Set(serviceSelectionHeader, "helloworld:5000")
		if r.account != "" {
			req.Header.Set(clientSelectionHeader, r.account)
		}
		for name, v := range r.header {
			req.Header.Set(name, v)
		}
		resp, err := c.Do(req)
		if err != nil {
			return err
		}
		b, err := io.ReadAll(resp.Body)
		_ = resp.Body.Close()
		if err != nil {
			return err
		}
		r.status = resp.StatusCode
		r.body = string(b)
		if loc := resp.Header.Get("Location"); loc != "" {
			r.body = "Location: " + loc
		}
		if !r.balanced || strings.Contains(r.body, r.wantBody) || r.status != r.wantStatus || try == 50 {
			return nil
		}
	}
}

// collectResponseCodeDetails waits for the access log entry of each scripted
// request, and stores its response code details in the matching result in byID.
func collectResponseCodeDetails(ctx context.Context, seen chan *loggedRequest, byID map[string]*scriptedRequestResult) {
	timeout := time.After(3 * time.Second) // the log is flushed every second
	missing := len(byID)
	for missing > 0 {
		select {
		case x := <-seen:
			if r := byID[requestIDKey(x.requestID)]; r != nil && r.responseCodeDetails == "" {
				r.responseCodeDetails = x.logEntry.ResponseCodeDetails
				missing--
			}
		case <-timeout:
			return
		case <-ctx.Done():
			return
		}
	}
}

// compareWithExpected compares the response in r with the expected response,
// and describes any difference in r.mismatch.
func (r *scriptedRequestResult) compareWithExpected() {
	switch {
	case r.mismatch != "":
	case r.status != r.wantStatus:
		r.mismatch = fmt.Sprintf("got status %d, expected %d", r.status, r.wantStatus)
	case r.method != http.MethodHead && !strings.Contains(r.body, r.wantBody):
		r.mismatch = fmt.Sprintf("got body %q, expected %q", r.body, r.wantBody)
	case r.responseCodeDetails != r.wantDetails:
		r.mismatch = fmt.Sprintf("got details %q, expected %q", r.responseCodeDetails, r.wantDetails)
	}
}

func printScriptedRequestResults(out io.Writer, results []*scriptedRequestResult) {
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintf(w, "  request\tclient\texpected\tgot\tdecided by\t\n")
	last := ""
	for _, r := range results {
		if r.stepTitle != last {
			fmt.Fprintf(w, "%s\t\t\t\t\t\n", r.stepTitle)
			last = r.stepTitle
		}
		name := r.method + " " + r.path
		for k, v := range r.header {
			name += fmt.Sprintf(" (%s: %s)", k, v)
		}
		outcome := "ok"
		if r.mismatch != "" {
			outcome = "UNEXPECTED: " + r.mismatch
		}
		clientName := cmp.Or(r.account, defaultClientAccount)
		want := r.wantBody
		if r.method == http.MethodHead {
			want = "" // HEAD has no body
		}
		fmt.Fprintf(w, "  %s\t%s\t%d %s\t%d %s\t%s\t%s\n", name, clientName, r.wantStatus, shortBody(want), r.status,
			shortBody(r.body), r.responseCodeDetails, outcome)
	}
	_ = w.Flush() // an output error does not fail the demo
}

func shortBody(s string) string {
	s, _, _ = strings.Cut(s, "\n")
	s, _, _ = strings.Cut(s, ", instance")
	return strings.TrimPrefix(s, "Hello version: ")
}

// waitForSpans waits until the demo's collector has received a span, and writes
// the number of spans to out.
func (d *runningDemo) waitForSpans(out io.Writer) error {
	for end := time.Now().Add(8 * time.Second); time.Now().Before(end); time.Sleep(20 * time.Millisecond) {
		if n, name := d.traceCollector.receivedSpans(); n > 0 {
			fmt.Fprintf(out, "\nthe collector received %s; the last one is from %s\n", plural.Count(n, "span", "spans"), name)
			return nil
		}
	}
	return errors.New("the demo's collector received no spans")
}
