package manifests

import (
	"fmt"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/golden"
)

// TestLoadFixtures runs the cases in testdata/*.txt. Each "-- case --" section
// contains manifests that are loaded together with base.yaml. The lines that
// start with ">" are the expected result, which is either the error or a
// description of the mesh.
func TestLoadFixtures(t *testing.T) {
	base := File{Name: "base.yaml", Data: []byte(testutil.ReadFile(t, "testdata/base.yaml"))}
	golden.RunArchives(t, "testdata/*.txt", func(t *testing.T, in golden.Archive) golden.Archive {
		for i, s := range in.Sections {
			var text strings.Builder
			for line := range strings.Lines(s.Text) {
				if !strings.HasPrefix(line, "> ") {
					text.WriteString(line)
				}
			}
			list := []File{base, {Name: "case.yaml", Data: []byte(text.String())}}
			if strings.Contains(t.Name(), "/alone") {
				list = list[1:]
			}
			var result string
			if mesh, err := Load(list); err != nil {
				result = err.Error()
			} else {
				result = describeMesh(mesh)
			}
			for line := range strings.Lines(result + "\n") {
				text.WriteString("> " + line)
			}
			in.Sections[i].Text = text.String()
		}
		return in
	})
}

func describeMesh(m *Mesh) string {
	var out []string
	for _, s := range m.Services {
		line := fmt.Sprintf("service %s %s", s.Host(), s.VIP)
		for i := range s.Ports {
			p := &s.Ports[i]
			line += fmt.Sprintf(" %d/%d", p.Number, p.Protocol)
			for _, pod := range m.Endpoints(s) {
				line += fmt.Sprintf(" %s:%d", pod.Name, p.TargetPort(pod))
			}
		}
		out = append(out, line)
	}
	for _, s := range m.ServicesWithoutWaypoint {
		out = append(out, "direct "+s.Host())
	}
	for _, p := range m.Pods {
		canonical, revision := p.CanonicalService()
		out = append(out, fmt.Sprintf("pod %s/%s %s as %s workload %s (%s %s) hbone %v", p.Namespace, p.Name, p.IP,
			p.ServiceAccount, p.WorkloadName, canonical, revision, p.UsesHBONE))
	}
	for _, r := range m.Routes {
		var parents []string
		for _, p := range r.Parents {
			parents = append(parents, fmt.Sprintf("{%s %s %d}", p.Namespace, p.Name, p.Port))
		}
		out = append(out, fmt.Sprintf("route %s/%s %v %d rules", r.Namespace, r.Name, parents, len(r.Rules)))
	}
	for _, p := range m.Policies {
		out = append(out, fmt.Sprintf("policy %s/%s %s", p.Namespace, p.Name, p.Spec.GetAction()))
	}
	for _, left := range m.Warnings {
		out = append(out, "warning: "+left)
	}
	return strings.Join(out, "\n")
}
