package istio

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"

	"sigs.k8s.io/yaml"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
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
	const pattern = "testdata/enforce/*.txt"
	var seen []Pitfall
	ran := 0
	golden.RunArchives(t, pattern, func(t *testing.T, in golden.Archive) golden.Archive {
		ran++
		out := golden.Archive{Description: in.Description}
		var m *Mesh
		for _, s := range in.Sections {
			switch s.Name {
			case "answer":
			case "mesh":
				var f meshFixture
				testutil.NoError(t, yaml.UnmarshalStrict([]byte(s.Text), &f))
				m = f.toMesh(t)
				out.Add(s.Name, s.Text)
			default:
				policies, _ := parsePolicies(t, s.Text)
				e := m.WhoEnforces(&policies[0])
				seen = append(seen, e.Traps...)
				out.Add(s.Name, s.Text)
				out.Add("answer", formatEnforcement(e))
			}
		}
		return out
	})
	if ran < len(testutil.Glob(t, pattern)) {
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
