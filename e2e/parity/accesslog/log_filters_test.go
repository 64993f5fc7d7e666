//go:build envoy

package accesslog

import (
	"encoding/json"
	"fmt"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"

	// This import registers the CEL filter's protobuf type, which the control
	// plane needs to parse the configuration.
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/access_loggers/filters/cel/v3"

	"github.com/gowaypoint/gowaypoint/e2e/internal/sidebyside"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// A logFilter is a named access log filter configuration from
// testdata/filters.txt.
type logFilter struct {
	name   string
	config jsonObject
}

// logFilters holds the access log filters under test. It is set before the
// proxies start.
var logFilters []logFilter

func readLogFilters(t *testing.T) (all []logFilter) {
	t.Helper()
	text := testutil.ReadFile(t, "testdata/filters.txt")
	for line := range strings.SplitSeq(strings.TrimSpace(text), "\n") {
		name, filter, ok := strings.Cut(line, " | ")
		if !ok || strings.HasPrefix(line, "#") {
			continue
		}
		f := logFilter{name: name}
		if err := json.Unmarshal([]byte(filter), &f.config); err != nil {
			t.Fatalf("testdata/filters.txt: %s: %v", name, err)
		}
		all = append(all, f)
	}
	return all
}

func filterLogPath(ut *sidebyside.ProxyUnderTest, i int) string {
	return filepath.Join(ut.TempDir, "filter"+strconv.Itoa(i))
}

// newAccessLoggerPerLogFilter returns a logger for each of the [logFilters].
// Each logs only the client's port.
func newAccessLoggerPerLogFilter(ut *sidebyside.ProxyUnderTest) (all []any) {
	for i, f := range logFilters {
		l := fileLogger(filterLogPath(ut, i), jsonObject{
			"text_format_source": jsonObject{"inline_string": "%DOWNSTREAM_REMOTE_PORT%\n"},
		})
		l["filter"] = f.config
		all = append(all, l)
	}
	return all
}

// malformedRequestNamePattern matches the names of the test cases that send a
// malformed request. For those requests, Envoy's HTTP codec discards the parts
// that it has already parsed. See testdata/differences.txt.
var malformedRequestNamePattern = regexp.MustCompile("^(bad-(header|length|version)|nul|absolute-path|no-host-header)$")

// compareLogFilters verifies that each access log filter selects the same
// requests in both proxies.
func compareLogFilters(t *testing.T, lab *sidebyside.Lab, ports map[*sidebyside.ProxyUnderTest]map[string]int) {
	for i, f := range logFilters {
		passed := map[*sidebyside.ProxyUnderTest]map[string]bool{}
		lab.ForEachSide(func(ut *sidebyside.ProxyUnderTest) {
			lines := map[string]bool{}
			for _, line := range readLogLines(t, filterLogPath(ut, i)) {
				lines[line] = true
			}
			passed[ut] = map[string]bool{}
			for name, port := range ports[ut] {
				if lines[strconv.Itoa(port)] {
					passed[ut][name] = true
				}
			}
		})
		var all, differ []string
		for name := range ports[lab.Envoy] {
			envoyLogged, waypointLogged := passed[lab.Envoy][name], passed[lab.Waypoint][name]
			if envoyLogged != waypointLogged && !malformedRequestNamePattern.MatchString(name) {
				differ = append(differ, fmt.Sprintf("%s: logged by Envoy: %v, by gowaypoint: %v", name, envoyLogged, waypointLogged))
			}
			if envoyLogged {
				all = append(all, name)
			}
		}
		if len(differ) > 0 {
			t.Errorf("filter %q differs from Envoy: %s", f.name, strings.Join(differ, "; "))
		}
		if (len(all) == 0 && !strings.HasPrefix(f.name, "none")) ||
			(len(all) == len(ports[lab.Envoy]) && !strings.HasPrefix(f.name, "all")) {
			t.Errorf("filter %q: Envoy logged %d of %d requests, want some but not all",
				f.name, len(all), len(ports[lab.Envoy]))
		}
	}
}
