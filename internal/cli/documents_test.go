package cli

import (
	"context"
	"net/http"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// ranBy says which test runs a command of the documents, by what the command begins with. Examples with their output (blocks of language console) are
// TestConsole's, and what this table does not have is run here.
var ranBy = []struct{ begins, test string }{
	{"kubectl ", "e2e/lab/page_test.go, which has the list of those that need more than the lab"},
	{"istioctl ", "the same"},
	{"helm ", "the same"},
	{"kind ", "the same"},
	{"waypoint conformance ", "the same"},
	{"waypoint apply ", "the same"},
	{"waypoint status ", "the same"},
	{"waypoint top ", "the same"},
	{"waypoint tap ", "the same"},
	{"waypoint dashboard ", "the same"},
	{"waypoint canary ", "the same"},
	{"waypoint delete ", "the same"},
	{"go install github.com/gowaypoint/", "release/git_test.go"},
	{"go get github.com/gowaypoint/", "release/git_test.go"},
	{"go mod init example.com/waypoint ", "e2e/extensions"},
	{"go run . demo ", "e2e/extensions"},
	{"curl -i localhost:8080/ ", "e2e/extensions"},
	{"make image", "release/image_test.go"},
	{"skopeo copy ", "release/registry_test.go"},
	{"make build", "make e2e; release/readme_test.go, in a fresh clone"},
	{"make test", "CI"},
	{"cd e2e && go test -tags envoy ./faults/silent", "make e2e"},
	{"cd e2e && WAYPOINT_BINARY=", "make e2e, with all fixtures"},
	{"cd e2e/fake && go test -c ", "make e2e builds the same"},
	{"make soak ", "make soak, for a minute"},
	{"cd e2e && go build -o /tmp/bench ", "make bench"},
}

var (
	// typed is a line that somebody types, rather than one that a program prints.
	typed   = regexp.MustCompile(`^(?:\$ )?((?:cd|curl|docker|go|helm|istioctl|kind|kubectl|make|podman|skopeo|waypoint) .*)$`)
	curling = regexp.MustCompile(`^curl (?:-X ([A-Z]+) )?http://127\.0\.0\.1:8080(/\S*) +# (\d+)`)
)

// Every command of the documents is run by a test. `waypoint demo` is run here, and the requests after it are sent to it.
func TestCommandsOfDocuments(t *testing.T) {
	policy, err := os.ReadFile("../demo/default/policy.yaml")
	if err != nil {
		t.Fatal(err)
	}
	texts := map[string]string{}
	for _, page := range allPages(t) {
		text, err := os.ReadFile(page)
		if err != nil {
			t.Fatal(err)
		}
		texts[page] = string(text)
	}
	for page, text := range texts {
		t.Run(strings.TrimPrefix(page, "../../"), func(t *testing.T) {
			t.Chdir(t.TempDir())
			if err := os.WriteFile("policy.yaml", policy, 0o600); err != nil {
				t.Fatal(err)
			}
			var address string // of the demo, when it runs
			for _, line := range typedIn(text) {
				command, _, _ := strings.Cut(line, "  # ")
				request := curling.FindStringSubmatch(line)
				switch {
				case slices.ContainsFunc(ranBy, func(r struct{ begins, test string }) bool { return strings.HasPrefix(command+" ", r.begins) }):
				case command == "make demo":
					address = demoFor(t, []string{"demo"})
				case strings.HasPrefix(command, "waypoint demo"):
					address = demoFor(t, strings.Fields(command)[1:])
				case request != nil && address != "":
					ask(t, request[1], address+request[2], request[3])
				default:
					t.Errorf("no test runs this: %s", line)
				}
			}
		})
	}
}

// typedIn returns the commands in the blocks of a page that have no language.
func typedIn(text string) (lines []string) {
	language, inside := "", false
	for _, line := range strings.Split(text, "\n") {
		if rest, fence := strings.CutPrefix(line, "```"); fence {
			language, inside = rest, !inside
			continue
		}
		if m := typed.FindStringSubmatch(line); m != nil && inside && language == "" {
			lines = append(lines, m[1])
		}
	}
	return lines
}

// demoFor runs the demo until the test ends, and returns the address that it prints.
func demoFor(t *testing.T, args []string) string {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	out := &output{}
	root := command()
	root.SetArgs(args)
	root.SetOut(out)
	root.SetErr(out)
	ended := make(chan int, 1)
	go func() { ended <- run(ctx, root) }()
	t.Cleanup(func() {
		cancel()
		if code := <-ended; code != 0 {
			t.Errorf("waypoint %s: exit code %d\n%s", strings.Join(args, " "), code, out)
		}
	})
	out.await(t, "  listen   ")
	_, after, _ := strings.Cut(out.String(), "  listen   ")
	return strings.Fields(after)[0]
}

func ask(t *testing.T, method, url, want string) {
	t.Helper()
	request, err := http.NewRequestWithContext(t.Context(), method, url, http.NoBody)
	if err != nil {
		t.Fatal(err)
	}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		t.Fatal(err)
	}
	_ = response.Body.Close()
	if !strings.HasPrefix(response.Status, want) {
		t.Errorf("%s %s: %s, want %s", method, url, response.Status, want)
	}
}
