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

// censusPage answers /census: what is set in the configuration in force and not honoured, parts that serve nobody, remarks, and
// settings of the start that have no effect; with ?format=json as JSON.
func (s *Server) censusPage(w http.ResponseWriter, r *http.Request) {
	c := s.census()
	if r.URL.Query().Get("format") == "json" {
		answerJSON(w, c)
		return
	}
	w.Header().Set("Content-Type", plainText)
	c.write(w)
}

// census is the page's content; its JSON names are an interface.
type census struct {
	Counts   map[string]int     `json:"counts"` // fields set, by class
	Fields   []config.Entry     `json:"fields"`
	Behind   []config.Refusal   `json:"behind"` // in their place the last good version serves
	Refusals []config.Refusal   `json:"refusals"`
	Notes    []config.Note      `json:"notes"`
	Settings []bootstrap.Report `json:"settings"`
}

func (s *Server) census() *census {
	rep := s.src.Report()
	c := &census{ // none is [] in JSON
		Counts: map[string]int{}, Fields: append([]config.Entry{}, rep.Entries...), Behind: []config.Refusal{}, Refusals: []config.Refusal{},
		Notes: append([]config.Note{}, rep.Notes...), Settings: slices.Concat([]bootstrap.Report{}, s.src.Settings, s.inclusion.without(s.src.Registry().Stats, s.clusterStats)),
	}
	for class, n := range rep.Counts {
		c.Counts[xdsfields.Class(class).String()] = n //nolint:gosec // an index of a short array
	}
	for _, p := range s.src.Problems().Now() {
		switch part := (config.Refusal{Resource: p.Affects, Reason: p.Reason}); p.Kind {
		case problems.Behind:
			c.Behind = append(c.Behind, part)
		case problems.Refused:
			c.Refusals = append(c.Refusals, part)
		}
	}
	return c
}

func (c *census) write(w http.ResponseWriter) {
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	line := func(format string, args ...any) { _, _ = fmt.Fprintf(t, format+"\n", args...) }
	line("fields set in the active configuration, by level of support (class):")
	for class := xdsfields.Honoured; class <= xdsfields.Refused; class++ {
		line("  %s\t%d", class, c.Counts[class.String()])
	}
	line("\nunsupported or ignored fields: %d", len(c.Fields))
	if len(c.Fields) > 0 {
		line("  CLASS\tCOUNT\tFIELD\tWHY\tRESOURCE\tEXAMPLE")
	}
	for _, f := range c.Fields {
		line("  %s\t%d\t%s\t%s\t%s\t%s", f.Class, f.Count, f.Path, f.Why, f.Resource, f.Example)
	}
	line("\nresources still using their last valid version: %d", len(c.Behind))
	for _, b := range c.Behind {
		line("  %s\t%s", b.Resource, b.Reason)
	}
	line("\nparts that fail closed: %d", len(c.Refusals))
	for _, r := range c.Refusals {
		line("  %s\t%s", r.Resource, r.Reason)
	}
	line("\nnotes: %d", len(c.Notes))
	for _, n := range c.Notes {
		line("  %s\t%s", n.Resource, n.Text)
	}
	line("\nignored settings: %d", len(c.Settings))
	for _, s := range c.Settings {
		line("  %s\t%s\t%s", s.Field, s.Value, s.Why)
	}
	_ = t.Flush() // fails only if the client has gone
}
