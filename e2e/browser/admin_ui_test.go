package browser

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/chromedp/chromedp"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// demoURLs holds the URLs that a running `waypoint demo` prints at startup.
type demoURLs struct {
	trafficURL, adminURL string
	stop                 func() // ends the demo before the test does
}

func startDemo(t *testing.T, flags ...string) demoURLs {
	t.Helper()
	binary := os.Getenv("WAYPOINT_BINARY")
	if binary == "" {
		t.Fatal("WAYPOINT_BINARY is not set; run make e2e")
	}
	cmd := exec.Command(binary, append([]string{"demo", "--listen", "127.0.0.1:0"}, flags...)...)
	cmd.Env = append(os.Environ(), "TMPDIR="+t.TempDir()) // the demo keeps its log file
	out, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	testutil.NoError(t, err)
	stop := sync.OnceFunc(func() {
		_ = cmd.Process.Signal(os.Interrupt) // the process may have exited
		_ = cmd.Wait()                       // the exit status is irrelevant
	})
	t.Cleanup(stop)
	lines := bufio.NewScanner(out)
	address := regexp.MustCompile(`http://127\.0\.0\.1:\d+`)
	d := demoURLs{stop: stop}
	for lines.Scan() {
		line := lines.Text()
		switch {
		case strings.Contains(line, "  listen   "):
			d.trafficURL = address.FindString(line)
		case strings.HasPrefix(line, "  admin "):
			d.adminURL = address.FindString(line)
		case strings.Contains(line, "log "):
			go func() { _, _ = io.Copy(io.Discard, out) }()
			return d
		}
	}
	t.Fatalf("the demo's output ended before it listed its addresses: %v", lines.Err())
	return d
}

// startBrowser opens a Chromium window. The returned function lists the script
// errors so far.
func startBrowser(t *testing.T) (ctx context.Context, scriptErrors func() []string) {
	t.Helper()
	if _, err := exec.LookPath("chromium"); err != nil {
		t.Fatal("chromium is not installed; run make install-deps")
	}
	options := append(slices.Clone(chromedp.DefaultExecAllocatorOptions[:]), chromedp.NoSandbox,
		chromedp.StartTimeout(2*time.Minute))
	allocated, stop := chromedp.NewExecAllocator(t.Context(), options...)
	t.Cleanup(stop)
	ctx, closeWindow := chromedp.NewContext(allocated)
	t.Cleanup(closeWindow)
	var mu sync.Mutex
	var list []string
	console := chromedp.Console(ctx)
	go func() {
		for m, err := range console {
			if err != nil {
				return // the window is closed
			}
			if m.Type == chromedp.ConsoleException || m.Type == chromedp.ConsoleError {
				mu.Lock()
				list = append(list, m.Text)
				mu.Unlock()
			}
		}
	}()
	return ctx, func() []string {
		mu.Lock()
		defer mu.Unlock()
		return slices.Clone(list)
	}
}

// runActions runs steps in the browser window and fails the test on an error.
func runActions(ctx context.Context, t *testing.T, steps ...chromedp.Action[chromedp.Void]) {
	t.Helper()
	testutil.NoError(t, chromedp.Do(ctx, steps...))
}

// readElementText returns the text content of the element that matches
// selector.
func readElementText(ctx context.Context, t *testing.T, selector chromedp.CSS) string {
	t.Helper()
	text, err := chromedp.Run(ctx, chromedp.TextContent(selector))
	testutil.NoError(t, err)
	return text
}

// waitForText waits up to a minute for the element that matches selector to
// contain text.
func waitForText(ctx context.Context, t *testing.T, selector chromedp.CSS, text string) {
	t.Helper()
	testutil.Within(t, time.Minute, func() error {
		if got := readElementText(ctx, t, selector); !strings.Contains(got, text) {
			return fmt.Errorf("%s shows\n%s\nwant it to contain %q", selector, got, text)
		}
		return nil
	})
}

func sendRequest(t *testing.T, method, address string, headers http.Header) (status int) {
	t.Helper()
	r, err := http.NewRequestWithContext(t.Context(), method, address, http.NoBody)
	testutil.NoError(t, err)
	r.Header = headers
	r.Host = headers.Get("Host")
	resp, err := http.DefaultClient.Do(r)
	testutil.NoError(t, err)
	_, err = io.Copy(io.Discard, resp.Body)
	testutil.NoError(t, errors.Join(err, resp.Body.Close()))
	return resp.StatusCode
}

// TestAdminUIShowsRequestsAndServices verifies that the admin UI shows a denied
// request with its reason, filters requests by client, and lists a service with
// its endpoints and policy.
func TestAdminUIShowsRequestsAndServices(t *testing.T) {
	d := startDemo(t)
	ctx, scriptErrors := startBrowser(t)
	runActions(ctx, t, chromedp.Navigate(d.adminURL+"/#tab=requests&live=1"))
	waitForText(ctx, t, "#tap", "Waiting")
	waitForText(ctx, t, "#services", "helloworld.default") // the first poll starts the counting
	sendRequest(t, http.MethodPost, d.trafficURL+"/hello", nil)
	waitForText(ctx, t, "#requests", "403")
	waitForText(ctx, t, "#requests", `closest rule is default/allow-get rules[0]: method is "POST", expected "GET"`)

	runActions(ctx, t, chromedp.SetValue(chromedp.CSS("input[name=client]"), "sa/admin"),
		chromedp.Click(chromedp.CSS("#filter button[type=submit]")))
	waitForText(ctx, t, "#tap", "Waiting")
	sendRequest(t, http.MethodGet, d.trafficURL+"/by-curl", nil)
	sendRequest(t, http.MethodGet, d.trafficURL+"/by-admin", http.Header{"X-Demo-As": {"admin"}})
	waitForText(ctx, t, "#requests", "/by-admin")
	if rows := readElementText(ctx, t, "#requests"); strings.Contains(rows, "by-curl") {
		t.Errorf("another client's request is shown:\n%s", rows)
	}

	openTab(ctx, t, "overview")
	waitForText(ctx, t, "#services", "helloworld.default")
	// Center the row first, because the sticky header may cover it.
	evaluateScript[bool](ctx, t, `document.querySelector("#services").scrollIntoView({block: "center"}), true`)
	runActions(ctx, t, chromedp.Click(chromedp.CSS(`#services button[title^="helloworld.default"]`)))
	waitForText(ctx, t, "#services tr.open", "default/allow-get")
	waitForText(ctx, t, "#services tr.open", "healthy")
	waitForText(ctx, t, "#services tr.open", "default/curl")
	waitForText(ctx, t, "#config-summary", "onfiguration")
	waitForText(ctx, t, "#problems", `Denied: no ALLOW policy matched: closest rule is default/allow-get`)
	if list := scriptErrors(); len(list) > 0 {
		t.Errorf("script errors = %q, want none", list)
	}
}

// stubAdminResponses starts a reverse proxy for the demo's admin port and
// returns its URL. The proxy serves the paths in responses with the given JSON
// body, or with status 500 if the body is empty.
func stubAdminResponses(t *testing.T, d demoURLs, responses map[string]string) (address string) {
	t.Helper()
	return stubAdmin(t, d, func(path string) (string, bool) {
		body, ok := responses[path]
		return body, ok
	})
}

// stubGrowingResponses is like stubAdminResponses for counters that grow. It calls
// responses with the number of times that /top has been requested.
func stubGrowingResponses(t *testing.T, d demoURLs, responses func(polls int) map[string]string) (address string) {
	t.Helper()
	var mu sync.Mutex
	polls, current := 0, responses(0)
	return stubAdmin(t, d, func(path string) (string, bool) {
		mu.Lock()
		defer mu.Unlock()
		if path == "/top" {
			polls++
			current = responses(polls)
		}
		body, ok := current[path]
		return body, ok
	})
}

// stubAdmin is like stubAdminResponses, but asks respond for each path.
func stubAdmin(t *testing.T, d demoURLs, respond func(path string) (body string, ok bool)) (address string) {
	t.Helper()
	to, err := url.Parse(d.adminURL)
	testutil.NoError(t, err)
	proxy := httputil.NewSingleHostReverseProxy(to)
	proxy.FlushInterval = -1
	front := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		resp, ok := respond(r.URL.Path)
		switch {
		case !ok:
			proxy.ServeHTTP(w, r)
		case resp == "":
			http.Error(w, "it is out of order", http.StatusInternalServerError)
		default:
			w.Header().Set("Content-Type", "application/json")
			_, _ = io.WriteString(w, resp)
		}
	}))
	// Cleanups run in reverse order, so the browser window and its open
	// connection are closed before the server.
	t.Cleanup(front.Close)
	return front.URL
}

// TestServiceNamesAreEscaped verifies that the admin UI displays a service name
// that contains HTML as plain text and does not execute it.
func TestServiceNamesAreEscaped(t *testing.T) {
	const name = "<img src=x onerror=alert(1)>"
	d := startDemo(t)
	front := stubAdminResponses(t, d,
		map[string]string{"/services": `[{"host":"` + name + `","endpoints":1,"healthy":1}]`})
	ctx, scriptErrors := startBrowser(t)
	runActions(ctx, t, chromedp.Navigate(front+"/#tab=requests&live=1"))
	waitForText(ctx, t, "#services", name)
	waitForText(ctx, t, "#tap", "Waiting")
	sendRequest(t, http.MethodGet, d.trafficURL+"/"+url.PathEscape(name), nil)
	sendRequest(t, http.MethodGet, d.trafficURL+"/hello",
		http.Header{"X-Demo-To": {"helloworld-v1"}, "User-Agent": {name}})
	waitForScript(ctx, t, `document.querySelectorAll("#requests tr").length == 2`)
	if images, err := chromedp.Run(ctx, chromedp.Evaluate[int](`document.images.length`)); err != nil || images != 0 {
		t.Errorf("the page has %d images, %v, want no injected image", images, err)
	}
	if list := scriptErrors(); len(list) > 0 {
		t.Errorf("script errors = %q, want none", list)
	}
}
