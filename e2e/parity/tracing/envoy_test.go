//go:build envoy

package tracing

import (
	"cmp"
	"flag"
	"fmt"
	"io"
	"maps"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/e2e/internal/sidebyside"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/golden"
)

var printDifferences = flag.Bool("differences", false,
	"print every difference, in the form of testdata/differences.txt, instead of failing")

// A requestCase is a named HTTP request from testdata/requests.txt.
type requestCase struct {
	name, method, path string
	headers            [][2]string
}

func readRequests(t *testing.T) []requestCase {
	t.Helper()
	var all []requestCase
	for _, s := range golden.Read(t, "testdata/requests.txt").Sections {
		words := strings.Fields(s.Name)
		r := requestCase{name: words[0], method: "GET", path: "/"}
		if n := len(words); n > 1 {
			r.path = words[n-1]
		}
		if len(words) > 2 {
			r.method = words[1]
		}
		for line := range strings.Lines(s.Text) {
			if name, value, ok := strings.Cut(line, ":"); ok && !strings.HasPrefix(line, "#") {
				r.headers = append(r.headers, [2]string{name, strings.TrimSpace(value)})
			}
		}
		all = append(all, r)
	}
	return all
}

// TestTracesMatchEnvoy sends every request with every tracing configuration. It
// verifies that the backend receives the same headers, and the collector the
// same spans, from both proxies.
func TestTracesMatchEnvoy(t *testing.T) {
	configs, requests := readConfigs(t), readRequests(t)
	lab, all := startLab(t, configs)
	responses := map[*sidebyside.ProxyUnderTest]map[string]http.Header{lab.Envoy: {}, lab.Waypoint: {}}
	lab.ForEachSideParallel(func(ut *sidebyside.ProxyUnderTest) {
		sendAllRequests(t, ut, configs, requests, responses[ut])
	})
	var known *sidebyside.ExpectedDifferences
	var found [][4]string
	// A delayed proxy may send its last spans late.
	for end := time.Now().Add(testutil.WaitLimit); ; {
		waitUntilNoNewSpans(all)
		known = sidebyside.ReadExpectedDifferences(t, "testdata/differences.txt")
		found = unexpectedDifferences(lab, all, responses, configs, requests, known)
		if !slices.ContainsFunc(found, func(d [4]string) bool { return d[1] == "spans" }) || time.Now().After(end) {
			break
		}
	}
	for _, d := range found {
		if *printDifferences {
			fmt.Println(strings.Join(d[:], " | "))
		} else {
			t.Errorf("%s: %s = %s, want Envoy's %s", d[0], d[1], d[3], d[2])
		}
	}
	known.CheckAllSeen(t)
	if n := all[lab.Envoy].spanCount(); n < len(configs)*len(requests)/2 {
		t.Errorf("Envoy reported %d spans for %d requests, want at least half as many spans",
			n, len(configs)*len(requests))
	}
}

// unexpectedDifferences returns the differences between the two proxies that
// are not in the list of known differences. Each consists of the request name,
// the key that differs, Envoy's value and gowaypoint's value.
func unexpectedDifferences(lab *sidebyside.Lab, all map[*sidebyside.ProxyUnderTest]*trafficRecorder,
	responses map[*sidebyside.ProxyUnderTest]map[string]http.Header, configs []tracingConfig, requests []requestCase,
	known *sidebyside.ExpectedDifferences,
) (found [][4]string) {
	for _, c := range configs {
		for _, r := range requests {
			if isSampledRandomly(c, r) {
				continue
			}
			name := c.name + "/" + r.name
			envoyValues := observedHeadersAndSpans(lab.Envoy, all[lab.Envoy], name, &r, responses[lab.Envoy][name])
			waypointValues := observedHeadersAndSpans(lab.Waypoint, all[lab.Waypoint], name, &r,
				responses[lab.Waypoint][name])
			// A span that only one side created is already reported by the span
			// count.
			onlyIn := func(v, other map[string]string, key string) bool {
				span := regexp.MustCompile(`^span (\d+ )?`).FindString(key)
				return span != "" && other[span+"kind"] == "" && v[span+"kind"] != ""
			}
			for _, key := range slices.Sorted(maps.Keys(mergeStringMaps(envoyValues, waypointValues))) {
				if onlyIn(envoyValues, waypointValues, key) || onlyIn(waypointValues, envoyValues, key) {
					continue
				}
				a, b := cmp.Or(envoyValues[key], "-"), cmp.Or(waypointValues[key], "-")
				if a != b && !known.MarkSeenIfExpected(name, key, a, b) {
					found = append(found, [4]string{name, key, a, b})
				}
			}
		}
	}
	return found
}

// samplesUnderOnePercent reports whether c randomly samples less than 1% of
// requests.
func samplesUnderOnePercent(c tracingConfig) bool { return strings.Contains(c.name, "-random-0.") }

// isSampledRandomly reports whether chance decides if the request r is traced
// under the configuration c, so that Envoy and gowaypoint may differ. That
// happens if c has a low random sampling rate and r has no x-request-id. Each
// proxy then bases the decision on an ID that it generates itself.
func isSampledRandomly(c tracingConfig, r requestCase) bool {
	return samplesUnderOnePercent(c) && slices.Contains(r.headers, [2]string{"x-request-id", ""})
}

// sendAllRequests sends every request through the proxy ut once for each
// tracing configuration, using one connection per configuration. It stores the
// response headers in responses.
func sendAllRequests(
	t *testing.T, ut *sidebyside.ProxyUnderTest, configs []tracingConfig, requests []requestCase,
	responses map[string]http.Header,
) {
	c := ut.Client()
	for i, cfg := range configs {
		client := c.NewHTTPClient(serviceAuthority(i), cfg.useHTTP2)
		for _, r := range requests {
			if isSampledRandomly(cfg, r) {
				continue
			}
			req, err := http.NewRequest(r.method, "http://helloworld:8080"+r.path, nil)
			if err != nil {
				t.Error(err)
				return
			}
			name := cfg.name + "/" + r.name
			req.Header.Set(testCaseNameHeader, name)
			req.Header.Set("User-Agent", "") // omits the header
			if samplesUnderOnePercent(cfg) {
				// Fixes the sampling value at 5535 of 10,000.
				req.Header.Set("X-Request-Id", "0000ffff-1111-4222-8333-444455556666")
			}
			overridden := map[string]bool{}
			for _, h := range r.headers {
				if !overridden[h[0]] {
					req.Header.Del(h[0])
				}
				req.Header.Add(h[0], h[1])
				overridden[h[0]] = true
			}
			resp, err := client.Do(req)
			if err != nil {
				t.Errorf("%s: %s: request failed: %v", ut.Name, name, err)
				continue
			}
			_, _ = io.Copy(io.Discard, resp.Body) // only the status and headers matter
			_ = resp.Body.Close()
			resp.Header.Set(":status", resp.Status)
			responses[name] = resp.Header
		}
	}
}

// observedHeadersAndSpans returns the effects of the named request: the headers
// that the backend and the client received, and the spans. The values are
// normalized for comparison, and each key describes its value.
func observedHeadersAndSpans(
	ut *sidebyside.ProxyUnderTest, all *trafficRecorder, name string, r *requestCase, response http.Header,
) map[string]string {
	all.mu.Lock()
	defer all.mu.Unlock()
	out := map[string]string{"to the backend, times": fmt.Sprint(all.requestCounts[name])}
	for h, v := range all.backendHeadersByCase[name] {
		out["to the backend "+strings.ToLower(h)] = strings.Join(v, "|")
	}
	for h, v := range all.backendHeadersByCase[name+mirroredRequestSuffix] {
		out["to the mirror "+strings.ToLower(h)] = strings.Join(v, "|")
	}
	for h, v := range all.extAuthzHeaders[name] {
		out["to the authorizer "+strings.ToLower(h)] = strings.Join(v, "|")
	}
	for h, v := range response {
		if h != "Date" && h != "X-Envoy-Upstream-Service-Time" {
			out["to the client "+strings.ToLower(h)] = strings.Join(v, "|")
		}
	}
	spans := all.spans[name]
	out["spans"] = fmt.Sprint(len(spans))
	// SERVER before CLIENT.
	slices.SortStableFunc(spans, func(a, b *span) int {
		return -cmp.Compare(a.properties["kind"], b.properties["kind"])
	})
	for i, n := range spans {
		at := "span "
		if i > 0 {
			at = fmt.Sprintf("span %d ", i+1)
		}
		out[at+"trace"] = n.traceID
		out[at+"id"] = n.id
		out[at+"parent"] = n.parentID
		for k, v := range n.properties {
			out[at+k] = v
		}
		for k, v := range n.tags {
			out[at+"tag "+k] = v
		}
	}
	sentValues := r.method + r.path
	for _, h := range r.headers {
		sentValues += " " + h[1]
	}
	ids := newIDMaskingReplacer(out, sentValues)
	for k, v := range out {
		out[k] = ut.NormalizeLoopbackIPsInText(uuidPattern.ReplaceAllStringFunc(ids.Replace(v), func(id string) string {
			if strings.Contains(sentValues, id) {
				return id
			}
			return "<UUID " + id[14:15] + ">"
		}))
	}
	return out
}

var (
	uuidPattern  = regexp.MustCompile(`[0-9a-f]{8}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{12}`)
	hexIDPattern = regexp.MustCompile(`\b(?:[0-9a-f]{32}|[0-9a-f]{16})\b`)
)

// newIDMaskingReplacer returns a replacer that masks the trace, span and
// request IDs that a proxy generated, so that the two proxies' values can be
// compared. Each placeholder names the ID's role and length. IDs that occur in
// sentValues are not masked.
func newIDMaskingReplacer(values map[string]string, sentValues string) *strings.Replacer {
	var pairs []string
	done := map[string]bool{}
	name := func(id, label string) {
		if id != "" && !done[id] && !strings.Contains(sentValues, id) && hexIDPattern.MatchString(id) {
			done[id] = true
			pairs = append(pairs, id, fmt.Sprintf("<%s of %d>", label, len(id)))
		}
	}
	parent := strings.Split(values["to the backend traceparent"]+"---", "-")
	trace := cmp.Or(values["span trace"], values["to the backend x-b3-traceid"], parent[1])
	name(trace, "trace")
	span := cmp.Or(values["span id"], values["to the backend x-b3-spanid"], parent[2])
	if strings.HasSuffix(trace, span) {
		name(span, "span, the trace's end,")
	}
	name(span, "span")
	name(values["span 2 id"], "second span")
	name(values["span parent"], "parent")
	for _, k := range slices.Sorted(maps.Keys(values)) {
		for _, id := range hexIDPattern.FindAllString(values[k], -1) {
			name(id, "id")
		}
	}
	return strings.NewReplacer(pairs...)
}

func mergeStringMaps(a, b map[string]string) map[string]string {
	all := maps.Clone(a)
	maps.Copy(all, b)
	return all
}
