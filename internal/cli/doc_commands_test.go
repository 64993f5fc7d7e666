package cli

import (
	"context"
	"net/http"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// commandsTestedElsewhere lists the commands from the documentation that other
// tests run. Each entry has a command prefix and the name of that test.
// TestConsoleExamples runs the examples in "console" code blocks.
// TestDocumentedCommandsAreTested runs all remaining commands.
var commandsTestedElsewhere = []struct{ prefix, test string }{
	{"kubectl ", "e2e/lab/documented_commands_test.go, which has the list of those that need more than the lab"},
	{"istioctl ", "the same"},
	{"helm ", "the same"},
	{"kind ", "the same"},
	{"waypoint conformance ", "the same"},
	{"waypoint switch ", "the same"},
	{"waypoint apply ", "the same"},
	{"waypoint preflight ", "the same"},
	{"waypoint status ", "the same"},
	{"waypoint top ", "the same"},
	{"waypoint tap ", "the same"},
	{"waypoint dashboard ", "the same"},
	{"waypoint canary ", "the same"},
	{"waypoint delete ", "the same"},
	{"waypoint authz check --cluster ", "e2e/lab/policy_tools_test.go"},
	{"waypoint authz lint --cluster ", "the same"},
	{"waypoint authz diff --cluster ", "the same"},
	{"waypoint demo -f matrix.yaml ", "TestDemoPageRunsMatrix"},
	{"curl -i http://127.0.0.1:8080/projects/", "none; it calls the reader's own backend"},
	{"go mod ", "e2e/api/authzguide and e2e/api/extensions"},
	{"go run ", "the same"},
	{"go test -v ./table ", "the same"},
	{"go test -v ./middleware ", "the same"},
	{"curl http://localhost:8081 ", "the same"},
	{"curl localhost:8080/", "the same"},
	{"curl --cacert root-cert.pem ", "the same"},
	{"curl http://127.0.0.1:15", "release/readme_test.go"},
	{"make image", "release/image_test.go"},
	{"make build", "make e2e; release/readme_test.go, in a fresh clone"},
	{"make test", "CI"},
	{"make newest-istio ", ".github/workflows/istio.yaml"},
	{"make fixture ", "make e2e, with all fixtures"},
	{"cd e2e && go build -o /tmp/bench ", "make bench"},
}

var (
	// commandLinePattern matches a line that is a command for the user to type,
	// as opposed to program output.
	commandLinePattern = regexp.MustCompile(
		`^(?:\$ )?((?:cd|curl|docker|go|helm|istioctl|kind|kubectl|make|podman|skopeo|waypoint) .*)$`)
	curlPattern = regexp.MustCompile(`^curl (?:-X ([A-Z]+) )?http://127\.0\.0\.1:8080(/\S*) +# (\d+)`)
)

// TestDocumentedCommandsAreTested verifies that every example command in the
// documentation is covered by some test. This test itself covers the "waypoint
// demo" examples. It starts each demo and then runs the curl commands that the
// page shows for it.
func TestDocumentedCommandsAreTested(t *testing.T) {
	policy, err := os.ReadFile("../tools/demo/default/policy.yaml")
	testutil.NoError(t, err)
	texts := map[string]string{}
	for _, page := range listMarkdownDocFiles(t) {
		text, err := os.ReadFile(page)
		testutil.NoError(t, err)
		texts[page] = string(text)
	}
	for page, text := range texts {
		t.Run(strings.TrimPrefix(page, "../../"), func(t *testing.T) {
			t.Chdir(t.TempDir())
			testutil.NoError(t, os.WriteFile("policy.yaml", policy, 0o600))
			var address string // the running demo's address, if any
			for _, line := range commandsInPage(text) {
				command, _, _ := strings.Cut(line, "  # ")
				request := curlPattern.FindStringSubmatch(line)
				switch {
				case slices.ContainsFunc(commandsTestedElsewhere, func(r struct{ prefix, test string }) bool {
					return strings.HasPrefix(command+" ", r.prefix)
				}):
				case command == "make demo":
					address = startDemo(t, []string{"demo"})
				case strings.HasPrefix(command, "waypoint demo"):
					address = startDemo(t, strings.Fields(command)[1:])
				case request != nil && address != "":
					checkHTTPStatus(t, request[1], address+request[2], request[3])
				default:
					t.Errorf("no test runs the documented command %s", line)
				}
			}
		})
	}
}

// commandsInPage returns the commands in the code blocks of a Markdown page
// that have no language tag.
func commandsInPage(text string) (lines []string) {
	language, inside := "", false
	for _, line := range strings.Split(text, "\n") {
		if rest, fence := strings.CutPrefix(line, "```"); fence {
			language = rest
			inside = !inside
			continue
		}
		if m := commandLinePattern.FindStringSubmatch(line); m != nil && inside && language == "" {
			lines = append(lines, m[1])
		}
	}
	return lines
}

// startDemo runs the demo until the test ends and returns the listen address
// that the demo prints.
func startDemo(t *testing.T, args []string) string {
	t.Helper()
	out := startCommand(t, args...)
	out.WaitFor(t, "  listen   ")
	_, after, _ := strings.Cut(out.String(), "  listen   ")
	return strings.Fields(after)[0]
}

// startCommand runs a command until the test ends, and returns its output.
func startCommand(t *testing.T, args ...string) *testutil.Buffer {
	t.Helper()
	t.Setenv("TMPDIR", t.TempDir()) // the demo keeps its log file
	ctx, cancel := context.WithCancel(t.Context())
	out := &testutil.Buffer{}
	root := newRootCommand()
	root.SetArgs(args)
	root.SetOut(out)
	root.SetErr(out)
	done := make(chan int, 1)
	go func() { done <- execute(ctx, root) }()
	t.Cleanup(func() {
		cancel()
		if code := <-done; code != 0 {
			t.Errorf("waypoint %s: exit code %d\n%s", strings.Join(args, " "), code, out)
		}
	})
	return out
}

func checkHTTPStatus(t *testing.T, method, url, want string) {
	t.Helper()
	request, err := http.NewRequestWithContext(t.Context(), method, url, http.NoBody)
	testutil.NoError(t, err)
	response, err := http.DefaultClient.Do(request)
	testutil.NoError(t, err)
	_ = response.Body.Close()
	if !strings.HasPrefix(response.Status, want) {
		t.Errorf("%s %s = %s, want %s", method, url, response.Status, want)
	}
}
