package admin

import (
	"fmt"
	"net/http"
	"slices"
	"text/tabwriter"

	"github.com/gowaypoint/gowaypoint/waypoint/bootstrap"
	"github.com/gowaypoint/gowaypoint/waypoint/config"
	"github.com/gowaypoint/gowaypoint/waypoint/problems"
	"github.com/gowaypoint/gowaypoint/waypoint/xdsfields"
)

// serveSupportReport serves /census, the report of unsupported configuration,
// as text or with ?format=json as JSON. The report lists unsupported xDS
// fields, resources that fail closed or still use their last valid version,
// informational notes, and startup settings that have no effect.
func (s *Server) serveSupportReport(w http.ResponseWriter, r *http.Request) {
	c := s.buildSupportReport()
	if r.URL.Query().Get("format") == "json" {
		writeJSONValue(w, c)
		return
	}
	w.Header().Set("Content-Type", contentTypeText)
	c.writeText(w)
}

// A supportReport lists the configuration that the proxy does not support. It
// is the response of the /census admin endpoint, and its JSON names are part of
// the public interface.
type supportReport struct {
	Counts map[string]int            `json:"counts"` // number of fields set, by class
	Fields []config.UnsupportedField `json:"fields"`
	// Parts that use their last good version.
	LastGood    []config.FailClosedResource `json:"behind"`
	FailedParts []config.FailClosedResource `json:"refusals"`
	Notes       []config.Note               `json:"notes"`
	Settings    []bootstrap.SettingReport   `json:"settings"`
}

func (s *Server) buildSupportReport() *supportReport {
	rep := s.sources.SupportReport()
	c := &supportReport{ // encode empty lists as [], not null
		Counts: map[string]int{}, Fields: append([]config.UnsupportedField{}, rep.UnsupportedFields...),
		LastGood: []config.FailClosedResource{}, FailedParts: []config.FailClosedResource{},
		Notes: append([]config.Note{}, rep.Notes...), Settings: slices.Concat([]bootstrap.SettingReport{},
			s.sources.IgnoredSettings,
			s.optionalStats.reportUnmatchedPatterns(s.sources.Registry().Stats, s.collectOptionalStats)),
	}
	for class, n := range rep.FieldCountsByClass {
		c.Counts[xdsfields.SupportClass(class).String()] = n // class indexes a short array
	}
	for _, p := range s.sources.Problems().Current() {
		switch part := (config.FailClosedResource{Resource: p.Affects, Reason: p.Reason}); p.Kind {
		case problems.ConfigStale:
			c.LastGood = append(c.LastGood, part)
		case problems.ConfigFailsClosed:
			c.FailedParts = append(c.FailedParts, part)
		}
	}
	return c
}

func (c *supportReport) writeText(w http.ResponseWriter) {
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	line := func(format string, args ...any) { _, _ = fmt.Fprintf(t, format+"\n", args...) }
	line("fields set in the active configuration, by level of support (class):")
	for class := xdsfields.Supported; class <= xdsfields.FailClosed; class++ {
		line("  %s\t%d", class, c.Counts[class.String()])
	}
	line("\nunsupported or ignored fields: %d", len(c.Fields))
	if len(c.Fields) > 0 {
		line("  CLASS\tCOUNT\tFIELD\tWHY\tRESOURCE\tEXAMPLE")
	}
	for _, f := range c.Fields {
		line("  %s\t%d\t%s\t%s\t%s\t%s", f.Class, f.Count, f.Path, f.Reason, f.Resource, f.ExampleValue)
	}
	line("\nresources still using their last valid version: %d", len(c.LastGood))
	for _, b := range c.LastGood {
		line("  %s\t%s", b.Resource, b.Reason)
	}
	line("\nparts that fail closed: %d", len(c.FailedParts))
	for _, r := range c.FailedParts {
		line("  %s\t%s", r.Resource, r.Reason)
	}
	line("\nnotes: %d", len(c.Notes))
	for _, n := range c.Notes {
		line("  %s\t%s", n.Resource, n.Text)
	}
	line("\nignored settings: %d", len(c.Settings))
	for _, s := range c.Settings {
		line("  %s\t%s\t%s", s.Setting, s.Value, s.Reason)
	}
	_ = t.Flush() // fails only if the client disconnected
}
