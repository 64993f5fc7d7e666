package push

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/config"
	"github.com/gowaypoint/gowaypoint/waypoint/status/problems"
	"github.com/gowaypoint/gowaypoint/waypoint/xds/xdsfields"
	"github.com/gowaypoint/gowaypoint/xdsclient"
)

// maxNACKNames limits how many parts of the configuration a NACK lists by name
// if they were rejected for the same reason.
const maxNACKNames = 5

// Behind implements [xdsclient.PartialHandler]. It returns the errors for a
// NACK of the resource type typeURL. A filter chain, cluster or other part of
// the configuration is listed in any of these cases:
//
//   - The proxy is serving its last valid version instead of the latest one.
//   - Envoy would also reject it.
//   - It worked before, and a push made it fail closed.
//
// A feature that only this proxy lacks is not reported to istiod if the Service
// that uses it has never worked.
func (u *Updater) Behind(typeURL string) (out []xdsclient.Rejection) {
	u.mu.Lock()
	latest := u.latestConfig
	u.mu.Unlock()
	if latest != nil &&
		u.emptyConfigDelayer.confirmEmptyConfig(typeURL, u.ActiveConfig.Load(), latest, u.XDS.Status().Streams) {
		u.updateNotifier.Notify()
	}
	if typeURL != xdsclient.TypeListener && typeURL != xdsclient.TypeCluster &&
		typeURL != xdsclient.TypeExtensionConfig {
		return nil // other types are reported through these
	}
	type reason struct{ name, details string }
	parts := map[reason]int{}    // number of parts per reason
	outIndex := map[reason]int{} // index in out per reason
	add := func(name, part, details string) {
		key := reason{name, details}
		parts[key]++
		switch {
		case parts[key] == 1:
			outIndex[key] = len(out)
			out = append(out, xdsclient.Rejection{Name: name, Field: part, Reason: details})
		case parts[key] <= maxNACKNames:
			out[outIndex[key]].Field += "; " + part
		}
	}
	report := u.latestReport()
	for _, x := range append(u.emptyConfigDelayer.describeDelayedConfig(), report.Unapplied...) {
		switch {
		case x.TypeURL != typeURL:
		case x.ServesLastGood:
			add(x.Name, x.Resource, x.Reason+" (the last valid version stays active)")
		case x.ShouldReportToIstiod:
			add(x.Name, x.Resource, x.Reason+" (it fails closed)")
		}
	}
	for _, n := range report.Notes {
		if n.Invalid && n.TypeURL == typeURL {
			add(n.Name, n.Resource, n.Text+" (the other settings apply)")
		}
	}
	for key, n := range parts {
		if n > maxNACKNames {
			out[outIndex[key]].Field += fmt.Sprintf(" and %d more", n-maxNACKNames)
		}
	}
	return out
}

// latestReport returns the problems of the most recently compiled configuration.
func (u *Updater) latestReport() *config.Report {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.compiler.ReportConfigProblems()
}

// heldGracePeriod is how long a new plugin may delay its chain's update before
// that is a problem. Most modules load within this time.
const heldGracePeriod = 5 * time.Second

// Problems implements [problems.CheckFunc]. It returns the configuration that
// is not applied or is applied only approximately, and any failure to bind a
// port.
func (u *Updater) Problems() (all []problems.Problem) {
	if err := u.BindError(); err != nil {
		all = append(all, problems.Problem{
			Kind:          problems.PortClosed,
			Reason:        err.Error(),
			TrafficImpact: problems.ServesNone,
		})
	}
	for _, b := range u.allUnappliedXDSResources() {
		p := problems.Problem{
			Kind:          problems.ConfigFailsClosed,
			Reason:        b.Reason,
			Hint:          troubleshootingHint(b.Mistakes),
			AffectedScope: b.Resource,
			TrafficImpact: problems.ServesNone,
			Mistakes:      b.Mistakes,
			Services:      b.Services,
		}
		if b.ServesLastGood {
			p.Kind = problems.ConfigStale
			p.TrafficImpact = problems.ServesLastGoodConfig
		}
		if b.HoldNotice != "" {
			p.Reason += "; " + b.HoldNotice
		}
		all = append(all, p)
	}
	report := u.activeConfigReport()
	for _, h := range report.Held {
		all = append(all, problems.Problem{
			Kind:          problems.ConfigStale,
			Reason:        "changes to routes and policies are waiting for " + h.WaitsFor,
			Hint:          "Check that the plugin's module can be downloaded, or revert the change to the plugin.",
			AffectedScope: h.Resource,
			TrafficImpact: problems.ServesLastGoodConfig,
			Since:         h.Since,
			ReportAfter:   h.Since.Add(heldGracePeriod),
		})
	}
	inexact := func(reason, part string) {
		all = append(all, problems.Problem{
			Kind:          problems.ConfigPartlySupported,
			Reason:        reason,
			AffectedScope: part,
			TrafficImpact: problems.ServesAll,
		})
	}
	noted := map[string]bool{} // one note can apply to every Service
	for _, n := range report.Notes {
		reason := cmp.Or(n.SkippedPlugin, n.Text)
		isRouteMistake := n.SkippedPlugin == "" && n.Mistake.Source != ""
		if isRouteMistake {
			reason = n.Mistake.Summary() + ". " + n.Mistake.Effect
		}
		switch {
		case noted[reason], n.IsRepeated:
		case n.SkippedPlugin != "":
			noted[reason] = true
			p := problems.Problem{
				Kind:          problems.ExtensionSkipped,
				Reason:        reason,
				Hint:          "Fix the plugin. Until then, its checks and limits do not apply.",
				AffectedScope: n.Resource,
				TrafficImpact: problems.ServesAll,
			}
			if n.Mistake.Source != "" {
				p.Mistakes = []problems.Mistake{n.Mistake}
			}
			all = append(all, p)
		case isRouteMistake:
			// Envoy accepts the value too, so it must not fail a rollout, as an
			// entry in Mistakes would.
			noted[reason] = true
			all = append(all, problems.Problem{
				Kind:          problems.ConfigPartlySupported,
				Reason:        reason,
				Hint:          n.Mistake.Action,
				TrafficImpact: problems.ServesAll,
			})
		default:
			noted[reason] = true
			inexact(n.Text, n.Resource)
		}
	}
	for _, e := range report.UnsupportedFields {
		// Fields that fail closed are already reported through their part.
		if e.Class == xdsfields.IgnoredAndReported {
			inexact(fmt.Sprintf("field %s: %s", e.Path, e.Reason), e.Resource)
		}
	}
	return all
}

// troubleshootingHint returns [problems.Problem.Hint] for a part with the given
// mistakes.
func troubleshootingHint(mistakes []problems.Mistake) string {
	if len(mistakes) == 0 {
		return ""
	}
	return "Check " + mistakes[0].Source + ". " + mistakes[0].Action
}

// activeConfigReport returns the report of unsupported settings in the
// configuration that is serving traffic.
//
// The compiler can report only on the configuration that it compiled last. If
// that configuration is not active yet, this method returns its previous
// result. The problem tracker is woken after each configuration update and then
// calls this method, so that result normally describes the active
// configuration.
func (u *Updater) activeConfigReport() *config.Report {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.latestConfig == u.ActiveConfig.Load() {
		u.unsupportedConfigReport = u.compiler.ReportConfigProblems()
	}
	return u.unsupportedConfigReport
}

// allUnappliedXDSResources returns all configuration from istiod that is not
// active: a delayed empty configuration, parts that fail closed or use their
// last good version, and resources that were rejected entirely.
func (u *Updater) allUnappliedXDSResources() []config.UnappliedResource {
	out := append(u.emptyConfigDelayer.describeDelayedConfig(), u.activeConfigReport().Unapplied...)
	for _, url := range u.XDS.Types() {
		// This runs after every push, so avoid scanning many resources.
		if u.XDS.Stats(url).Rejected == 0 {
			continue
		}
		for _, e := range u.XDS.Failures(url) {
			rejected := config.UnappliedResource{
				Resource:       url[strings.LastIndexByte(url, '.')+1:] + " " + e.Name,
				Reason:         e.Failure.Details,
				ServesLastGood: e.Accepted != nil,
				TypeURL:        url,
				Name:           e.Name,
			}
			rejected.ExplainRejection()
			out = append(out, rejected)
		}
	}
	return out
}
