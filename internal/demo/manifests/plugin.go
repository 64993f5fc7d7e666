package manifests

import (
	"encoding/json"
	"slices"
	"strings"
)

// Plugin is a WasmPlugin. Its URL is that of a module, or names a filter that the program has compiled in.
type Plugin struct {
	Namespace, Name string
	URL             string
	Phase           string // AUTHN, AUTHZ, STATS, or none
	Priority        int32
	Config          string // JSON
	FailOpen        bool
	Services        []string // in its namespace; none: all that use the waypoint
}

// Of tells whether the plugin is for a service.
func (p *Plugin) Of(s *Service) bool {
	return len(p.Services) == 0 || p.Namespace == s.Namespace && slices.Contains(p.Services, s.Name)
}

type pluginSpec struct {
	TargetRefs   []targetRef     `json:"targetRefs"`
	URL          string          `json:"url"`
	PluginName   string          `json:"pluginName"`
	PluginConfig json.RawMessage `json:"pluginConfig"`
	Phase        string          `json:"phase"`
	Priority     int32           `json:"priority"`
	FailStrategy string          `json:"failStrategy"`
	Type         string          `json:"type"`
}

type targetRef struct {
	Kind  string `json:"kind"`
	Group string `json:"group"`
	Name  string `json:"name"`
}

func (r *reader) plugin(d *document) error {
	var s pluginSpec
	if err := d.spec(&s); err != nil {
		return err
	}
	switch {
	case !strings.Contains(s.URL, "://"):
		return d.errorf("spec.url: %q must start with oci://, https://, http:// or file://", s.URL)
	case !slices.Contains([]string{"", "UNSPECIFIED_PHASE", "AUTHN", "AUTHZ", "STATS"}, s.Phase):
		return d.errorf("spec.phase: invalid value %q; must be AUTHN, AUTHZ or STATS", s.Phase)
	case s.Type != "" && s.Type != "HTTP":
		return d.errorf("spec.type: %q is not supported by the demo; use HTTP", s.Type)
	}
	p := Plugin{Namespace: d.Metadata.Namespace, Name: d.Metadata.Name, URL: s.URL, Phase: s.Phase, Priority: s.Priority, Config: string(s.PluginConfig), FailOpen: s.FailStrategy == "FAIL_OPEN"}
	for _, t := range s.TargetRefs {
		switch t.Kind {
		case "Service":
			p.Services = append(p.Services, t.Name)
		case "Gateway":
		default:
			return d.errorf("spec.targetRefs: kind %q is not supported by the demo; use Service or Gateway", t.Kind)
		}
	}
	r.mesh.Plugins = append(r.mesh.Plugins, p)
	return nil
}
