package diagnostics

import (
	"fmt"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/golden"
)

// A failureTable is a parsed test data file that describes request failures and
// how the waypoint must report them. It holds a mesh, the manifests to apply
// once the mesh is running, and the expected failures.
type failureTable struct {
	meshConfig, manifests   string
	yamlToApplyAfterStartup string
	dnsRecords              map[string][]string
	cases                   []failureCase
}

// A failureCase describes one kind of failure:
//
//	A Service whose selector matches no pod.
//	ask      GET orders:80/ => 503
//	cause    no_endpoints
//	reason   its selector matches no pod
//	look at  selector of Service orders.default
//
// Each "ask" line is a request in the fixture format of package fake, and there
// may be several. The "reason" and "look at" lines are substrings of the
// proxy's report. A denial has a "policy" line instead of "cause", and a
// configuration problem has a "problem" line. The cause of a failure that the
// client does not see is in a "retried" or "skipped" line.
type failureCase struct {
	title                                           string
	requestLines                                    []string
	wantCause, wantDenyingPolicy, wantConfigProblem string
	wantReason, wantHint                            string
	wantRetried, wantSkipped                        string
	// applicationStatus is the status of a response that the application sent,
	// for rows that are neither failures nor denials.
	applicationStatus string
	// calledService, if set, is the Service that the client called, as
	// NAME.NAMESPACE. The log, /top and /tap must all show the request under
	// it.
	calledService string
	// wantTapBackend and wantTapRewrittenPath are what /tap must show next to
	// the request.
	wantTapBackend, wantTapRewrittenPath string
}

func readFailureTable(t *testing.T, path string) (f failureTable) {
	t.Helper()
	for _, s := range golden.ParseShort(testutil.ReadFile(t, path)).Sections {
		switch s.Name {
		case "mesh":
			f.meshConfig = s.Text
		case "manifests":
			f.manifests = s.Text
		case "apply":
			f.yamlToApplyAfterStartup = s.Text
		case "names":
			f.dnsRecords = map[string][]string{}
			for line := range strings.Lines(s.Text) {
				if words := strings.Fields(line); len(words) > 0 {
					f.dnsRecords[words[0]] = words[1:]
				}
			}
		case "troubles":
			for block := range strings.SplitSeq(strings.TrimSpace(s.Text), "\n\n") {
				f.cases = append(f.cases, parseFailureCase(t, block))
			}
		default:
			t.Fatalf("%s: unknown section %q", path, s.Name)
		}
	}
	return f
}

func parseFailureCase(t *testing.T, block string) (c failureCase) {
	t.Helper()
	for line := range strings.Lines(block) {
		line = strings.TrimSpace(line)
		set := func(name string, value *string) bool {
			rest, ok := strings.CutPrefix(line, name+" ")
			if ok {
				*value = strings.TrimSpace(rest)
			}
			return ok
		}
		request := ""
		switch {
		case set("ask", &request):
			c.requestLines = append(c.requestLines, request)
		case set("cause", &c.wantCause), set("policy", &c.wantDenyingPolicy), set("problem", &c.wantConfigProblem),
			set("reason", &c.wantReason),
			set("look at", &c.wantHint):
		case set("application", &c.applicationStatus), set("service", &c.calledService),
			set("backend", &c.wantTapBackend),
			set("rewritten", &c.wantTapRewrittenPath):
		case set("retried", &c.wantRetried), set("skipped", &c.wantSkipped):
		case c.title == "":
			c.title = strings.TrimSuffix(line, ".")
		default:
			t.Fatalf("unknown line %q in case %q", line, block)
		}
	}
	if c.wantReason == "" || c.subject() == "" {
		t.Fatalf("case %q lacks a reason or a subject", block)
	}
	return c
}

// subject returns the cause, policy, problem or status that c is about.
func (c *failureCase) subject() string {
	return c.wantCause + c.wantDenyingPolicy + c.wantConfigProblem + c.applicationStatus + c.wantRetried + c.wantSkipped
}

func (c *failureCase) String() string {
	return fmt.Sprintf("%s: %s", c.subject(), c.title)
}
