//go:build envoy

package forwarding

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/gowaypoint/gowaypoint/e2e/internal/sidebyside"
	"github.com/gowaypoint/gowaypoint/e2e/internal/testmesh"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// A timerCase is one request to a cluster of its own, whose only endpoint is
// ejected after one failure.
type timerCase struct {
	Name string
	// Route holds fields that replace those of the default route.
	Route jsonObject
	// Headers are added to the request; see runSteps.
	Headers map[string]string
	// BodyBytes is the size of the request body. If Unfinished is set, the body
	// never ends.
	BodyBytes  int
	Unfinished bool
	GRPC       bool
}

// newCluster keeps the default panic threshold, so that retries reach the
// endpoint after its ejection.
func newCluster(name, address string) jsonObject {
	cluster := sidebyside.StaticCluster(name, address, true)
	cluster["outlier_detection"] = jsonObject{
		"consecutive_5xx": 1, "base_ejection_time": "300s", "max_ejection_percent": 100,
	}
	return cluster
}

func logPath(side *sidebyside.ProxyUnderTest) string {
	return filepath.Join(side.TempDir, "access.log")
}

// logToFile makes hcm log each request's host, followed by format.
func logToFile(side *sidebyside.ProxyUnderTest, hcm jsonObject, format string) {
	hcm["access_log"] = []any{jsonObject{"name": "file", "typed_config": jsonObject{
		"@type":      "type.googleapis.com/envoy.extensions.access_loggers.file.v3.FileAccessLog",
		"path":       logPath(side),
		"log_format": jsonObject{"text_format_source": jsonObject{"inline_string": "%REQ(:AUTHORITY)% " + format + "\n"}},
	}}}
}

// readLog waits for the log lines of n hosts, and returns them by host.
func readLog(t *testing.T, side *sidebyside.ProxyUnderTest, n int) map[string]string {
	lines := map[string]string{}
	testutil.WaitFor(t, "the access log of "+side.Name, func() bool {
		text, _ := os.ReadFile(logPath(side)) // it may not exist yet
		for line := range strings.Lines(string(text)) {
			host, rest, _ := strings.Cut(strings.TrimSpace(line), " ")
			lines[host] = rest
		}
		return len(lines) == n && bytes.HasSuffix(text, []byte("\n"))
	})
	return lines
}

func configure(side *sidebyside.ProxyUnderTest, r *testmesh.XDSResources, defaults jsonObject, cases []timerCase) {
	address := startBackend(side, runSteps)
	var hosts []any
	for _, c := range cases {
		action := jsonObject{"cluster": c.Name}
		maps.Copy(action, defaults)
		maps.Copy(action, c.Route)
		r.Clusters = append(r.Clusters, newCluster(c.Name, address))
		if c.Headers["mirror"] != "" {
			action["request_mirror_policies"] = []any{jsonObject{"cluster": c.Name + "-shadow"}}
			r.Clusters = append(r.Clusters, newCluster(c.Name+"-shadow", address))
		}
		route := jsonObject{"match": jsonObject{"prefix": "/"}, "route": action}
		hosts = append(hosts, jsonObject{"name": c.Name, "domains": []any{c.Name}, "routes": []any{route}})
	}
	hcm := sidebyside.QuietHCM(r)
	hcm["route_config"].(jsonObject)["virtual_hosts"] = hosts
	logToFile(side, hcm, "%RESPONSE_FLAGS% %RESPONSE_CODE_DETAILS% attempts=%UPSTREAM_REQUEST_ATTEMPT_COUNT%")
}

// send returns what the client sees of the response.
func (c *timerCase) send(ctx context.Context, client *http.Client) string {
	ctx, cancel := context.WithTimeout(ctx, testutil.WaitLimit)
	defer cancel()
	var body io.Reader = bytes.NewReader(make([]byte, c.BodyBytes))
	if c.Unfinished {
		body, _ = io.Pipe()
	}
	req := testutil.Must(http.NewRequestWithContext(ctx, http.MethodPost, "http://"+c.Name+"/a.B/C", body))
	for name, value := range c.Headers {
		req.Header.Set(name, value)
	}
	if c.GRPC {
		req.Header.Set("Content-Type", "application/grpc")
	}
	resp, err := client.Do(req)
	if err != nil {
		return "no response"
	}
	defer func() { _ = resp.Body.Close() }()
	_, err = io.Copy(io.Discard, resp.Body)
	return fmt.Sprintf("%d grpc=%s timeout=%s cut=%t", resp.StatusCode, resp.Header.Get("Grpc-Status"),
		resp.Header.Get("Saw-Timeout"), err != nil)
}

// ejectedClusters returns the names of the clusters with an ejected endpoint.
func ejectedClusters(t *testing.T, side *sidebyside.ProxyUnderTest) map[string]bool {
	text, err := side.Proxy.(interface {
		AdminRequest(ctx context.Context, method, path string) ([]byte, error)
	}).AdminRequest(t.Context(), http.MethodGet, "/clusters")
	testutil.NoError(t, err)
	ejected := map[string]bool{}
	for line := range strings.Lines(string(text)) {
		if name, rest, _ := strings.Cut(line, "::"); strings.Contains(rest, "failed_outlier_check") {
			ejected[name] = true
		}
	}
	return ejected
}

func TestTimersMatchEnvoy(t *testing.T) {
	var file struct {
		DefaultRoutes map[string]jsonObject
		Cases         []timerCase
	}
	sidebyside.ReadYAML(t, "testdata/timers.yaml", &file)
	for release, defaults := range file.DefaultRoutes {
		t.Run(release, func(t *testing.T) {
			t.Parallel()
			lab := sidebyside.Start(t, sidebyside.Options{
				AllowedMethod: http.MethodPost,
				EditResources: func(side *sidebyside.ProxyUnderTest, r *testmesh.XDSResources) {
					configure(side, r, defaults, file.Cases)
				},
			})
			got := map[*sidebyside.ProxyUnderTest][]sidebyside.RequestOutcome{}
			var requests sync.WaitGroup
			lab.ForEachSide(func(side *sidebyside.ProxyUnderTest) {
				for _, c := range file.Cases {
					seen := map[string]string{}
					got[side] = append(got[side], sidebyside.RequestOutcome{CaseName: c.Name, ObservedValues: seen})
					client := side.Client().NewHTTPClient(sidebyside.ServiceAuthority, true)
					if c.BodyBytes > 1<<20 { // alone, so that it delays no timer
						requests.Wait()
					}
					requests.Go(func() { seen["response"] = c.send(t.Context(), client) })
				}
				requests.Wait()
			})
			lab.ForEachSide(func(side *sidebyside.ProxyUnderTest) {
				log := readLog(t, side, len(file.Cases))
				ejected := ejectedClusters(t, side)
				if !ejected["status-503"] {
					t.Errorf("%s did not eject the endpoint that returned 503", side.Name)
				}
				for _, o := range got[side] {
					o.ObservedValues["log"] = log[o.CaseName]
					o.ObservedValues["ejected"] = fmt.Sprint(ejected[o.CaseName])
					o.ObservedValues["mirror ejected"] = fmt.Sprint(ejected[o.CaseName+"-shadow"])
				}
			})
			lab.CompareOutcomes(t, got, nil, "testdata/"+release+"-differences.txt")
		})
	}
}
