package istio

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"sigs.k8s.io/yaml"

	"github.com/gowaypoint/gowaypoint/internal/testutil/golden"
)

// A meshFixture is the YAML form of a Mesh in the fixture files.
type meshFixture struct {
	Mesh
	Version   string
	Workloads []struct {
		Workload
		Mode string // ambient, sidecar, none, or unknown
	}
	Policies string // a YAML stream
}

func (f meshFixture) toMesh(t *testing.T) *Mesh {
	t.Helper()
	m := f.Mesh
	var err error
	if m.Version, err = ParseVersion(f.Version); err != nil {
		t.Fatal(err)
	}
	for _, w := range f.Workloads {
		mode, ok := map[string]Mode{
			"ambient": Ambient, "sidecar": HasSidecar, "none": NotInMesh, "unknown": ModeUnknown,
		}[w.Mode]
		if !ok {
			t.Fatalf("unknown mode %q", w.Mode)
		}
		w.Workload.Mode = mode
		m.Workloads = append(m.Workloads, w.Workload)
	}
	if f.Policies != "" {
		m.Policies, _ = parsePolicies(t, f.Policies)
	}
	return &m
}

// TestEnforcingProxiesMatchGoldenFiles runs Mesh.WhoEnforces on the fixtures in
// testdata/enforce and checks which proxies enforce each policy. It also
// verifies that the fixtures trigger every kind of misconfiguration warning
// ([Pitfall]).
//
// A fixture file has a description, a "mesh" section, and one or more "policy"
// sections. Each "policy" section is followed by an "answer" section with the
// expected result.
func TestEnforcingProxiesMatchGoldenFiles(t *testing.T) {
	files, err := filepath.Glob("testdata/enforce/*.txt")
	if err != nil || len(files) == 0 {
		t.Fatalf("found no fixtures, want at least one (Glob error: %v)", err)
	}
	var seen []Pitfall
	ran := 0
	for _, file := range files {
		t.Run(filepath.Base(file), func(t *testing.T) {
			ran++
			raw, err := os.ReadFile(file)
			if err != nil {
				t.Fatal(err)
			}
			var out strings.Builder
			var m *Mesh
			for i, section := range strings.Split("\n"+string(raw), "\n-- ") {
				name, body, _ := strings.Cut(section, " --\n")
				switch {
				case i == 0:
					out.WriteString(strings.TrimPrefix(section, "\n"))
					continue
				case name == "answer":
					continue
				}
				body = strings.TrimSuffix(body, "\n")
				fmt.Fprintf(&out, "\n-- %s --\n%s", name, body)
				if name == "mesh" {
					var f meshFixture
					if err := yaml.UnmarshalStrict([]byte(body), &f); err != nil {
						t.Fatal(err)
					}
					m = f.toMesh(t)
					continue
				}
				policies, _ := parsePolicies(t, body)
				e := m.WhoEnforces(&policies[0])
				seen = append(seen, e.Traps...)
				out.WriteString("\n-- answer --\n" + strings.TrimSuffix(formatEnforcement(e), "\n"))
			}
			out.WriteString("\n")
			golden.Check(t, file, out.String())
		})
	}
	if ran < len(files) {
		return // -run selected only some fixtures
	}
	argument := regexp.MustCompile(`\\\{\d\\\}`)
	for _, kind := range misconfigurationMessageTemplates {
		textPattern := regexp.MustCompile("^" + argument.ReplaceAllString(regexp.QuoteMeta(kind.text), ".+") + "$")
		matches := func(t Pitfall) bool { return t.ID == kind.id && textPattern.MatchString(t.Text) }
		if !slices.ContainsFunc(seen, matches) {
			t.Errorf("no fixture covers the pitfall %s: %s", kind.id, kind.text)
		}
	}
}

func formatEnforcement(e Enforcement) string {
	var b strings.Builder
	for _, by := range e.By {
		layer := "connections only"
		if by.L7 {
			layer = "HTTP"
		}
		fmt.Fprintf(&b, "%s: %s guards %s, %s\n", by.Enforcer, by.Name, by.Guards, layer)
	}
	if len(e.By) == 0 {
		b.WriteString(ByNobody.String() + "\n")
	}
	for _, o := range e.Unknown {
		fmt.Fprintf(&b, "unknown: %s\n", o)
	}
	for _, t := range e.Traps {
		fmt.Fprintf(&b, "%s", t.ID)
		if t.Field != "" {
			fmt.Fprintf(&b, " at %s", t.Field)
		}
		fmt.Fprintf(&b, "\n  %s\n  Fix: %s\n", t.Text, t.Fix)
	}
	return b.String()
}
