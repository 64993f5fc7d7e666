package config

import (
	"cmp"
	"fmt"

	tracev3 "github.com/envoyproxy/go-control-plane/envoy/config/trace/v3"

	"github.com/gowaypoint/gowaypoint/internal/shared/configwarning"
	"github.com/gowaypoint/gowaypoint/waypoint/status/problems"
)

// A Note is an informational message in the compiler's [Report]. It states
// that the proxy ignores a setting of an xDS resource, or uses a similar
// setting instead, and that this is harmless.
type Note struct {
	Resource string `json:"resource"`
	Text     string `json:"text"`
	// SkippedPlugin is set if the note is about a plugin that does not run. That
	// is not harmless, because the plugin may deny requests. It is Text without the
	// plugin's place in the filter chain.
	SkippedPlugin string `json:"-"`
	// Mistake explains a rewrite that is skipped, or SkippedPlugin if the plugin is
	// an HTTP filter.
	Mistake problems.Mistake `json:"-"`
	// IsRepeated is true if [Report.Unapplied] has the same error.
	IsRepeated bool `json:"-"`
	// Invalid is true if Envoy would reject the setting, so istiod gets a NACK.
	Invalid bool `json:"-"`
	// TypeURL and Name identify the xDS resource.
	TypeURL, Name string `json:"-"`
}

// newNote returns the Note for a warning. A feature that only this proxy lacks is
// not invalid.
func newNote(text string) Note {
	return Note{Text: text, Invalid: configwarning.IsMistake(text)}
}

// textNotes returns a Note for each warning.
func textNotes(texts []string) (notes []Note) {
	for _, text := range texts {
		notes = append(notes, newNote(text))
	}
	return notes
}

// collectorCluster returns the cluster that must exist for Envoy to accept the
// tracing provider p, or "". Envoy looks up an OTLP collector only when it exports.
func (d *anyDecoder) collectorCluster(p *tracev3.Tracing_Http) string {
	if p.GetTypedConfig() == nil {
		return ""
	}
	e, err := d.unpack(p.GetTypedConfig())
	if err != nil {
		return ""
	}
	switch m := e.Message.(type) {
	case *tracev3.ZipkinConfig:
		return cmp.Or(m.GetCollectorService().GetHttpUri().GetCluster(), m.GetCollectorCluster())
	case *tracev3.DatadogConfig:
		return m.GetCollectorCluster()
	}
	return ""
}

// missingCollectorNotes is not part of compiling l, because a cluster can arrive
// without a change to the listener.
func (c *Compiler) missingCollectorNotes(l *compiledListener) (notes []Note) {
	for _, name := range l.collectors {
		if c.clusters[name] == nil {
			text := fmt.Sprintf("tracing.provider: spans are dropped because cluster %q does not exist", name)
			notes = append(notes, Note{Text: text, Invalid: true})
		}
	}
	return notes
}
