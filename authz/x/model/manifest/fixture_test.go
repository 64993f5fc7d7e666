package manifest

import (
	"fmt"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/protojson"

	"github.com/gowaypoint/gowaypoint/internal/testutil/golden"
)

// TestReadManifestsMatchesGoldenFiles runs the fixtures in testdata. A fixture
// starts with a description, followed by cases. Each case has the input files
// as "-- name --" sections and a "-- result --" section with the expected
// errors or a description of the Set. A "-- case: ... --" line starts the next
// case.
func TestReadManifestsMatchesGoldenFiles(t *testing.T) {
	golden.RunArchives(t, "testdata/*.txt", func(t *testing.T, in golden.Archive) golden.Archive {
		out := golden.Archive{Description: in.Description}
		var sources []SourceFile
		finish := func() {
			if sources != nil {
				out.Add("result", summarizeManifestsOrError(sources))
			}
			sources = nil
		}
		for _, s := range in.Sections {
			switch {
			case s.Name == "result":
				continue
			case strings.HasPrefix(s.Name, "case"):
				finish()
			default:
				sources = append(sources, SourceFile{Name: s.Name, Data: []byte(s.Text)})
			}
			out.Add(s.Name, s.Text)
		}
		finish()
		return out
	})
}

func summarizeManifestsOrError(sources []SourceFile) string {
	set, err := Read(sources, Options{})
	if err != nil {
		return err.Error() + "\n"
	}
	return describeSet(set)
}

func describeSet(s *Set) string {
	var b strings.Builder
	line := func(format string, args ...any) { fmt.Fprintf(&b, format+"\n", args...) }
	for i := range s.Policies {
		p := &s.Policies[i]
		line("%s: policy %s/%s %s", p.FieldLocation(""), p.Namespace, p.Name, p.Spec.GetAction())
		for j := range p.Spec.GetRules() {
			line("  rule %d at line %d", j, p.FieldLocation(fmt.Sprintf("spec.rules[%d]", j)).Line)
		}
	}
	for i := range s.Authentications {
		a := &s.Authentications[i]
		line("%s: authentication %s/%s", a.FieldLocation(""), a.Namespace, a.Name)
	}
	for _, g := range s.Mesh.Gateways {
		line("gateway %s/%s %s %s", g.Namespace, g.Name, g.Class, g.For)
	}
	for _, svc := range s.Mesh.Services {
		line("service %s selects %v ports %v by %v", ObjectName(svc.Object), svc.Selector, svc.Ports, svc.Waypoint)
	}
	for _, w := range s.Mesh.Workloads {
		line("workload %s/%s %v as %s, %s, by %v", w.Namespace, w.Name, w.Labels, w.ServiceAccount,
			[...]string{"not in the mesh", "ambient", "sidecar", "unknown"}[w.Mode], w.Waypoint)
	}
	if s.MeshConfig != nil {
		line("mesh config %s", strings.ReplaceAll(protojson.MarshalOptions{}.Format(s.MeshConfig), " ", ""))
		line("root namespace %s, trust domains %v, paths %s", s.RootNamespace(), s.TrustDomains(),
			s.PathNormalization())
	}
	for i := range s.FilterChains {
		c := &s.FilterChains[i]
		line("%s: chain %s http %v path %+v", c.Location, c, c.IsHTTP, c.PathOptions)
		for _, f := range c.Filters {
			line("  %d %s %s rbac %v", f.Location.Line, f.Name, f.TypeName, f.HTTPRBAC != nil || f.NetworkRBAC != nil)
		}
		if _, err := c.Compile(); err != nil {
			line("  %v", err)
		}
	}
	for _, i := range s.IgnoredInputs {
		line("ignored %s", i)
	}
	return b.String()
}
