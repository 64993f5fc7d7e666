// Package suggested tests the policies of "waypoint authz suggest" on the proxy whose
// log they come from.
package suggested

import (
	"bytes"
	"encoding/base64"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/e2e/internal/portalloc"
	"github.com/gowaypoint/gowaypoint/e2e/internal/proxyproc"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// pathPatterns are the paths of the generated traffic. See [generator.expand] for the
// words in capitals.
var pathPatterns = []string{
	"/cart", "/cart/", "/Cart", "//cart", "/orders/ID", "/orders/ID/items", "/users/NAME", "/users/NAME/",
	"/verify/JWT", "/verify/JWT/now", "/JWT", "/t-JWT", "/login?code=SECRET&next=%2Fcart", "/login?t=JWT",
	"/cart;jsessionid=SECRET", "/orders/ID;jsessionid=SECRET", "/orders/ID/items;jsessionid=SECRET", "/shop;v=ID/cart",
	"/reset/token=SECRET/now", "/invite/token=SECRET%2FSECRET", "/api/f%3Faccess_token=SECRET", "/api/g%3Fsig%3DSECRET/x",
	"/lake/region_key=NAME/latest", "/odata/Orders(OrderKey=ID)/Items",
	"/projects/team%2FNAME", "/projects/team%2FNAME/issues/ID", "/users/NAME%2Ftokens", "/img/https:%2F%2Fcdn%2FNAME.png",
	"/docs/NAME;.css", "/docs/a%20NAME", "/docs/NAME%5CNAME", "/docs/NAME%252FNAME", "/docs/./NAME", "/docs/NAME.",
}

// unsafePaths are served, but no rule should allow them. The last is written as a log masks
// it, because suggest names it in that form.
var unsafePaths = []string{"/public/..%2Fadmin", "/files/*", "/reset/token=(redacted)%2F(redacted)/now"}

var clients = []string{"curl", "admin"}

// A request is one request of the generated traffic.
type request struct {
	id, client, method, target string
	header                     http.Header
}

type generator struct{ *rand.Rand }

func pick[T any](g generator, all ...T) T { return all[g.IntN(len(all))] }

var wordPattern = regexp.MustCompile(`ID|NAME|JWT|SECRET`)

// expand replaces each word of pattern with a number, one of 30 names, a JWT or an
// opaque token.
func (g generator) expand(pattern string) string {
	return wordPattern.ReplaceAllStringFunc(pattern, func(word string) string {
		encode := func(format string) string {
			return base64.RawURLEncoding.EncodeToString(fmt.Appendf(nil, format, g.Uint64()))
		}
		switch word {
		case "ID":
			return fmt.Sprint(g.IntN(1000))
		case "NAME":
			return fmt.Sprintf("n%c%c", 'g'+g.IntN(6), 'g'+g.IntN(5))
		case "JWT":
			return encode(`{"kid":"%d"}`) + "." + encode(`{"sub":"%d"}`) + "." + encode("%d")
		}
		return encode("%d")
	})
}

// traffic returns requests for every pattern. Some patterns are so frequent that their
// names become wildcards.
func (g generator) traffic() (all []request) {
	add := func(client, method, pattern string) {
		header := http.Header{}
		if g.IntN(3) == 0 {
			header.Set("X-Envoy-Original-Path", g.expand(pick(g, "/shop"+pattern, "/healthz")))
			header.Set("X-Forwarded-For", "192.0.2.1")
		}
		if g.IntN(3) == 0 {
			header.Set("Authorization", g.expand("Bearer JWT"))
		}
		all = append(all, request{fmt.Sprintf("request-%d-", len(all)), client, method, g.expand(pattern), header})
	}
	for _, pattern := range pathPatterns {
		client, method := pick(g, clients...), pick(g, "GET", "GET", "POST")
		count := pick(g, 1, 4)
		if strings.Contains(pattern, "NAME") {
			count = pick(g, 2, 70)
		}
		for range count {
			add(client, method, pattern)
		}
	}
	for _, path := range unsafePaths {
		add(pick(g, clients...), "GET", path)
	}
	return all
}

// A demo is a running "waypoint demo".
type demo struct {
	t      *testing.T
	addr   string
	client *http.Transport
}

// startDemo runs the demo until the test ends.
func startDemo(t *testing.T, binary string, args ...string) *demo {
	t.Helper()
	d := &demo{t: t, addr: portalloc.ClaimLoopbackAddress(t), client: &http.Transport{}}
	cmd := exec.CommandContext(t.Context(), binary, append([]string{"demo", "--listen", d.addr}, args...)...)
	var out testutil.Buffer
	cmd.Stdout = &out
	cmd.Stderr = &out
	testutil.NoError(t, cmd.Start())
	t.Cleanup(func() {
		d.client.CloseIdleConnections()
		_ = cmd.Wait() // the test's context has killed it
	})
	testutil.Eventually(t, "the demo to start", func() error {
		if !strings.Contains(out.String(), "is ready") {
			return fmt.Errorf("its output is %q", out.String())
		}
		return nil
	})
	return d
}

// send sends r with its target unchanged, and returns the status.
func (d *demo) send(r request) int {
	d.t.Helper()
	target, err := url.ParseRequestURI(r.target)
	testutil.NoError(d.t, err)
	target.Scheme = "http"
	target.Host = d.addr
	sent := &http.Request{Method: r.method, URL: target, Header: http.Header{"X-Request-Id": {r.id}, "X-Demo-As": {r.client}}}
	maps.Copy(sent.Header, r.header)
	response, err := d.client.RoundTrip(sent.WithContext(d.t.Context()))
	testutil.NoError(d.t, err)
	_, err = io.Copy(io.Discard, response.Body)
	testutil.NoError(d.t, err)
	testutil.NoError(d.t, response.Body.Close())
	return response.StatusCode
}

// run runs the binary, and returns its output and exit code.
func run(t *testing.T, binary, input string, args ...string) (stdout, stderr string, code int) {
	t.Helper()
	var out, problems bytes.Buffer
	cmd := exec.CommandContext(t.Context(), binary, args...)
	cmd.Stdin = strings.NewReader(input)
	cmd.Stdout = &out
	cmd.Stderr = &problems
	if err := cmd.Run(); cmd.ProcessState == nil {
		t.Fatal(err)
	}
	return out.String(), problems.String(), cmd.ProcessState.ExitCode()
}

// TestSuggestedPolicyPassesItsOwnTraffic sends traffic with odd paths, tokens and forwarded
// headers, enforces what suggest makes of the proxy's log, and sends the traffic again.
// Each request must be served again, unless suggest exited with 2 and named it.
func TestSuggestedPolicyPassesItsOwnTraffic(t *testing.T) {
	binary, err := proxyproc.WaypointBinary(t.Context(), t.TempDir())
	testutil.NoError(t, err)
	for seed := range uint64(3) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			dir := t.TempDir()
			if _, problems, code := run(t, binary, "", "demo", "--init", dir); code != 0 {
				t.Fatal(problems)
			}
			mesh := filepath.Join(dir, "mesh.yaml")
			requests := generator{rand.New(rand.NewPCG(seed, 1))}.traffic()
			lines := serve(t, binary, mesh, requests)
			policies := suggest(t, binary, mesh, requests, lines)

			policyFile := filepath.Join(dir, "suggested.yaml")
			testutil.WriteFile(t, policyFile, policies)
			if out, _, code := run(t, binary, joinLines(lines), "authz", "replay", "-f", mesh, "-f", policyFile, "-"); code != 0 {
				t.Errorf("replay exited with %d, want 0:\n%s", code, out)
			}
			enforcing := startDemo(t, binary, "-f", mesh, "-f", policyFile)
			for i, r := range requests {
				if status := enforcing.send(r); lines[i] != "" && status != http.StatusOK {
					t.Errorf("%s %s from %s: status %d, want 200", r.method, r.target, r.client, status)
				}
			}
			for _, path := range append([]string{"/admin", "/healthz", "/shop/cart", "/projects/7/variables"}, unsafePaths...) {
				for _, client := range clients {
					if status := enforcing.send(request{"new", client, "GET", path, nil}); status != http.StatusForbidden {
						t.Errorf("GET %s from %s: status %d, want 403", path, client, status)
					}
				}
			}
			if t.Failed() {
				t.Log(policies)
			}
		})
	}
}

// serve sends the requests to a proxy without policies, and returns the log line of each.
func serve(t *testing.T, binary, mesh string, requests []request) []string {
	t.Helper()
	logFile := filepath.Join(t.TempDir(), "access.log")
	open := startDemo(t, binary, "-f", mesh, "--access-log", logFile)
	for _, r := range requests {
		if status := open.send(r); status != http.StatusOK {
			t.Fatalf("%s %s without a policy: status %d, want 200", r.method, r.target, status)
		}
	}
	lines := make([]string, len(requests))
	testutil.Eventually(t, "all requests in the access log", func() error {
		text, err := os.ReadFile(logFile)
		logged := slices.Collect(strings.Lines(string(text)))
		for i, r := range requests {
			k := slices.IndexFunc(logged, func(line string) bool {
				return strings.Contains(line, r.id) && strings.HasSuffix(line, "\n")
			})
			if k < 0 {
				return fmt.Errorf("%s is missing", r.id)
			}
			lines[i] = logged[k]
		}
		return err
	})
	return lines
}

var namedRequestPattern = regexp.MustCompile(`would deny a request that was served \((\S+) (\S+) from \S+/(\w+)\)`)

// suggest returns the policies for lines, the log of requests. It clears the line of each
// request that the command names as the reason for exit code 2.
func suggest(t *testing.T, binary, mesh string, requests []request, lines []string) string {
	t.Helper()
	for {
		policies, problems, code := run(t, binary, joinLines(lines), "authz", "suggest", "-f", mesh, "-")
		if code == 0 {
			return policies
		}
		named := namedRequestPattern.FindStringSubmatch(problems)
		i := slices.IndexFunc(requests, func(r request) bool {
			return named != nil && slices.Equal(named[1:], []string{r.method, r.target, r.client})
		})
		if code != 2 || i < 0 || lines[i] == "" || !slices.Contains(unsafePaths, requests[i].target) {
			t.Fatalf("suggest exited with %d, want 0, or 2 for one of %q:\n%s", code, unsafePaths, problems)
		}
		lines[i] = ""
	}
}

func joinLines(lines []string) string { return strings.Join(lines, "") }
