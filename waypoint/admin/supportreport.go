package admin

import (
	"fmt"
	"net/http"
	"slices"
	"text/tabwriter"

	"github.com/gowaypoint/gowaypoint/waypoint/bootstrap"
	"github.com/gowaypoint/gowaypoint/waypoint/config"
	"github.com/gowaypoint/gowaypoint/waypoint/status/problems"
	"github.com/gowaypoint/gowaypoint/waypoint/xds/xdsfields"
)

// serveUnsupportedConfigReport serves /census, the report of unsupported
// configuration, as text or with ?format=json as JSON. The report lists
// unsupported xDS fields, resources that fail closed or still use their last
// valid version, informational notes, and startup settings that have no effect.
func (s *Server) serveUnsupportedConfigReport(w http.ResponseWriter, r *http.Request) {
	s.buildUnsupportedConfigReport().serve(w, r)
}

// An unsupportedConfigReport lists the configuration that the proxy does not
// support. It is the response of the /census admin endpoint, and its JSON names
// are part of the public interface.
type unsupportedConfigReport struct {
	// Number of fields set, by class.
	FieldCounts       map[string]int            `json:"counts"`
	UnsupportedFields []config.UnsupportedField `json:"fields"`
	// Parts that use their last good version.
	StaleResources      []config.FailClosedResource `json:"behind"`
	FailClosedResources []config.FailClosedResource `json:"refusals"`
	Notes               []config.Note               `json:"notes"`
	StartupSettings     []bootstrap.SettingReport   `json:"settings"`
}

func (s *Server) buildUnsupportedConfigReport() *unsupportedConfigReport {
	rep := s.dataSources.ConfigReport()
	c := &unsupportedConfigReport{ // encode empty lists as [], not null
		FieldCounts:         map[string]int{},
		UnsupportedFields:   append([]config.UnsupportedField{}, rep.UnsupportedFields...),
		StaleResources:      []config.FailClosedResource{},
		FailClosedResources: []config.FailClosedResource{},
		Notes:               append([]config.Note{}, rep.Notes...),
		StartupSettings: slices.Concat([]bootstrap.SettingReport{},
			s.dataSources.IgnoredSettings,
			s.statsMatcher.warningsForUnmatchedPatterns(s.dataSources.MetricsRegistry().Stats,
				s.collectOptionalStats)),
	}
	for class, n := range rep.FieldCounts {
		// class indexes a short array.
		c.FieldCounts[xdsfields.SupportLevel(class).String()] = n
	}
	for _, p := range s.dataSources.Problems().ListActiveProblems() {
		switch part := (config.FailClosedResource{KindAndName: p.AffectedScope, Reason: p.Reason}); p.Kind {
		case problems.ConfigStale:
			c.StaleResources = append(c.StaleResources, part)
		case problems.ConfigFailsClosed:
			c.FailClosedResources = append(c.FailClosedResources, part)
		}
	}
	return c
}

func (c *unsupportedConfigReport) serve(w http.ResponseWriter, r *http.Request) {
	if r.URL.Query().Get("format") == "json" {
		writeJSONValue(w, c)
		return
	}
	w.Header().Set("Content-Type", contentTypeText)
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	line := func(format string, args ...any) { _, _ = fmt.Fprintf(t, format+"\n", args...) }
	line("fields set in the active configuration, by level of support (class):")
	for class := xdsfields.Supported; class <= xdsfields.FailClosed; class++ {
		line("  %s\t%d", class, c.FieldCounts[class.String()])
	}
	line("\nunsupported or ignored fields: %d", len(c.UnsupportedFields))
	if len(c.UnsupportedFields) > 0 {
		line("  CLASS\tCOUNT\tFIELD\tWHY\tRESOURCE\tEXAMPLE")
	}
	for _, f := range c.UnsupportedFields {
		line("  %s\t%d\t%s\t%s\t%s\t%s", f.Class, f.Count, f.Path, f.Reason, f.Resource, f.ExampleValue)
	}
	line("\nresources still using their last valid version: %d", len(c.StaleResources))
	for _, b := range c.StaleResources {
		line("  %s\t%s", b.KindAndName, b.Reason)
	}
	line("\nparts that fail closed: %d", len(c.FailClosedResources))
	for _, f := range c.FailClosedResources {
		line("  %s\t%s", f.KindAndName, f.Reason)
	}
	line("\nnotes: %d", len(c.Notes))
	for _, n := range c.Notes {
		line("  %s\t%s", n.Resource, n.Text)
	}
	line("\nignored settings: %d", len(c.StartupSettings))
	for _, s := range c.StartupSettings {
		line("  %s\t%s\t%s", s.Setting, s.Value, s.Reason)
	}
	_ = t.Flush() // fails only if the client disconnected
}
