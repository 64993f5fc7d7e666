//go:build envoy

package accesslog

import (
	"encoding/json"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/e2e/internal/sidebyside"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// shapes are the formats of testdata/shapes.txt. The test sets them before the proxies start.
var shapes []string

func readShapes(t *testing.T) (all []string) {
	t.Helper()
	text, err := os.ReadFile("testdata/shapes.txt")
	testutil.NoError(t, err)
	for line := range strings.SplitSeq(string(text), "\n") {
		if line != "" && !strings.HasPrefix(line, "#") {
			all = append(all, line)
		}
	}
	return all
}

func shapeFile(s *sidebyside.Side, i int, omit bool) string {
	return filepath.Join(s.Dir, "shape"+strconv.Itoa(i)+strconv.FormatBool(omit))
}

// shapeLoggers log each shape twice, with empty values and without. Each line begins with the client's port.
func shapeLoggers(s *sidebyside.Side) (all []any) {
	for i, shape := range shapes {
		for _, omit := range []bool{false, true} {
			format := object{"omit_empty_values": omit}
			var value any
			if json.Unmarshal([]byte(shape), &value) == nil {
				format["json_format"] = object{"a port": "%DOWNSTREAM_REMOTE_PORT%", "shape": value}
			} else {
				format["text_format_source"] = object{"inline_string": "%DOWNSTREAM_REMOTE_PORT% " + shape + "\n"}
			}
			all = append(all, fileLogger(shapeFile(s, i, omit), format))
		}
	}
	return all
}

// beginning has the port that a line begins with, of text or of JSON.
var beginning = regexp.MustCompile(`^(?:\{"a port":)?([0-9]+)`)

func compareShapes(t *testing.T, lab *sidebyside.Lab, ports map[*sidebyside.Side]map[string]int) {
	for i, shape := range shapes {
		for _, omit := range []bool{false, true} {
			lines := map[*sidebyside.Side]map[string]string{}
			lab.Each(func(s *sidebyside.Side) {
				lines[s] = map[string]string{}
				for _, line := range logLines(t, shapeFile(s, i, omit)) {
					if m := beginning.FindStringSubmatch(line); m != nil {
						lines[s][m[1]] = strings.TrimPrefix(line, m[0])
					}
				}
			})
			for _, name := range shown {
				if name == "connect" {
					continue // another listener logs it
				}
				theirs, ours := lines[lab.Envoy][strconv.Itoa(ports[lab.Envoy][name])], lines[lab.Ours][strconv.Itoa(ports[lab.Ours][name])]
				if theirs == "" {
					t.Errorf("%s of %s: Envoy logs nothing", shape, name)
				}
				if theirs != ours {
					t.Errorf("%s of %s, omit_empty_values %v:\n\tEnvoy %s\n\twe    %s", shape, name, omit, theirs, ours)
					break // the others are likely to differ in the same way
				}
			}
		}
	}
}
