package preflight

import (
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/waypoint/status/problems"
)

// A Result describes how gowaypoint would serve the services of an Envoy
// waypoint. Scripts rely on its JSON keys.
type Result struct {
	// Services lists all services of the waypoint, sorted by host name.
	// Findings that apply to every service are in an entry whose Host is "".
	Services []ServiceCompatibility `json:"services"`
	// Remarks lists the compiler's notes. A note that describes a difference
	// from Envoy is also a finding of each service that it applies to.
	Remarks []Remark `json:"remarks,omitempty"`
	// NotChecked lists what the input cannot show about any service.
	NotChecked []string `json:"notChecked,omitempty"`
}

// A Remark is a note of the compiler.
type Remark struct {
	Text string `json:"text"`
	// Count is the number of filter chains and clusters that the note applies
	// to, and Example names one of them.
	Count   int    `json:"parts"`
	Example string `json:"part"`
}

// A ServiceCompatibility holds the compatibility findings for one service that
// the waypoint serves.
type ServiceCompatibility struct {
	Host string `json:"host"`
	// Findings is sorted by severity, most severe first.
	Findings []IncompatibleSetting `json:"findings,omitempty"`
	// NotChecked lists the parts of the service's configuration that the dump
	// lacks, such as redacted secrets.
	NotChecked []string `json:"notChecked,omitempty"`
}

// An IncompatibleSetting is a setting that would not work as it does in Envoy.
type IncompatibleSetting struct {
	// FailsClosed is true if the requests that the setting applies to would be
	// rejected. Otherwise they are served, with a noticeable difference.
	FailsClosed bool `json:"refused"`
	// Blocking is true if the switch is unsafe although nothing fails closed:
	// a filter, an issuer's keys or the pod would stop working.
	Blocking bool `json:"blocking,omitempty"`
	// Setting names the field or resource, and ImpactDescription describes how
	// gowaypoint would treat it.
	Setting           string `json:"what"`
	ImpactDescription string `json:"why"`
	// SourceKubeObjects names the Kubernetes objects that configure the
	// setting, or only their kind if their names are unknown.
	SourceKubeObjects []string `json:"asked,omitempty"`
	// Action is the remedy, if there is a specific one.
	Action string `json:"action,omitempty"`

	// mistake, if non-nil, takes the place of the fields above in text, because it
	// lacks Envoy's names for listeners and filter chains.
	mistake *problems.Mistake
	// isRepeated is true if the text omits the finding, because another one has the
	// same cause.
	isRepeated bool
}

// summary returns the finding on one line.
func (s IncompatibleSetting) summary() string {
	if s.mistake != nil {
		return s.mistake.Summary()
	}
	return strings.TrimSuffix(s.Setting+": "+s.ImpactDescription, ": ")
}

// isInvalid reports whether s is a mistake that Envoy does not apply either.
func (s IncompatibleSetting) isInvalid() bool { return s.mistake != nil && !s.mistake.Unsupported }

func (s IncompatibleSetting) severity() int {
	switch {
	case s.FailsClosed:
		return 2
	case s.Blocking:
		return 1
	}
	return 0
}

func sortBySeverity(findings []IncompatibleSetting) {
	slices.SortStableFunc(findings, func(a, b IncompatibleSetting) int { return b.severity() - a.severity() })
}

// Obstacle returns the most severe finding that prevents the switch, or nil if
// there is none. If strict is true, any finding prevents it.
func (r *Result) Obstacle(strict bool) *IncompatibleSetting {
	var worst *IncompatibleSetting
	for _, s := range r.Services {
		for i, f := range s.Findings {
			if (strict || f.severity() > 0) && (worst == nil || f.severity() > worst.severity()) {
				worst = &s.Findings[i]
			}
		}
	}
	return worst
}

// Counts holds the number of services with each outcome. NotChecked counts
// those without findings whose configuration could not be checked in full.
type Counts struct{ Unchanged, Differ, FailClosed, NotChecked int }

// Counts counts the services by outcome. A finding that applies to all services
// counts for each of them.
func (r *Result) Counts() (c Counts) {
	var all ServiceCompatibility
	for _, s := range r.Services {
		if s.Host == "" {
			all = s
		}
	}
	for _, s := range r.Services {
		findings := slices.Concat(s.Findings, all.Findings)
		switch {
		case s.Host == "":
		case slices.ContainsFunc(findings, func(f IncompatibleSetting) bool { return f.FailsClosed }):
			c.FailClosed++
		case len(findings) > 0:
			c.Differ++
		case len(s.NotChecked)+len(all.NotChecked) > 0:
			c.NotChecked++
		default:
			c.Unchanged++
		}
	}
	return c
}
