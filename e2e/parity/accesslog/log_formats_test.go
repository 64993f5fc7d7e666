//go:build envoy

package accesslog

import (
	"encoding/json"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/e2e/internal/sidebyside"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// logLineFormats holds the log formats from testdata/shapes.txt. It is set
// before the proxies start.
var logLineFormats []string

func readLogFormats(t *testing.T) (all []string) {
	t.Helper()
	for line := range strings.SplitSeq(testutil.ReadFile(t, "testdata/shapes.txt"), "\n") {
		if line != "" && !strings.HasPrefix(line, "#") {
			all = append(all, line)
		}
	}
	return all
}

func logPathForFormat(ut *sidebyside.ProxyUnderTest, i int, omit bool) string {
	return filepath.Join(ut.TempDir, "shape"+strconv.Itoa(i)+strconv.FormatBool(omit))
}

// newAccessLoggersForEachFormat returns Envoy file access log configurations
// for the test formats in [logLineFormats]. Each format gets two loggers, one
// with omit_empty_values and one without. The client's port is prepended to
// every format.
func newAccessLoggersForEachFormat(ut *sidebyside.ProxyUnderTest) (all []any) {
	for i, shape := range logLineFormats {
		for _, omit := range []bool{false, true} {
			format := jsonObject{"omit_empty_values": omit}
			var value any
			if json.Unmarshal([]byte(shape), &value) == nil {
				format["json_format"] = jsonObject{"a port": "%DOWNSTREAM_REMOTE_PORT%", "shape": value}
			} else {
				format["text_format_source"] = jsonObject{"inline_string": "%DOWNSTREAM_REMOTE_PORT% " + shape + "\n"}
			}
			all = append(all, fileLogger(logPathForFormat(ut, i, omit), format))
		}
	}
	return all
}

// leadingPortPattern captures the client's port at the start of a text or JSON
// log line.
var leadingPortPattern = regexp.MustCompile(`^(?:\{"a port":)?([0-9]+)`)

func compareLogFormats(t *testing.T, lab *sidebyside.Lab, ports map[*sidebyside.ProxyUnderTest]map[string]int) {
	for i, shape := range logLineFormats {
		for _, omit := range []bool{false, true} {
			lines := map[*sidebyside.ProxyUnderTest]map[string]string{}
			lab.ForEachSide(func(ut *sidebyside.ProxyUnderTest) {
				lines[ut] = map[string]string{}
				for _, line := range readLogLines(t, logPathForFormat(ut, i, omit)) {
					if m := leadingPortPattern.FindStringSubmatch(line); m != nil {
						lines[ut][m[1]] = strings.TrimPrefix(line, m[0])
					}
				}
			})
			for _, name := range fixtureRequestNames {
				if name == "connect" {
					continue // another listener logs the CONNECT
				}
				envoyLine, waypointLine := lines[lab.Envoy][strconv.Itoa(ports[lab.Envoy][name])],
					lines[lab.Waypoint][strconv.Itoa(ports[lab.Waypoint][name])]
				if envoyLine == "" {
					t.Errorf("%s of %s: Envoy logged no line, want one", shape, name)
				}
				if envoyLine != waypointLine {
					t.Errorf("%s of %s, omit_empty_values %v:\ngot  %s\nwant %s",
						shape, name, omit, waypointLine, envoyLine)
					break // other requests likely differ in the same way
				}
			}
		}
	}
}
