package push

import (
	"fmt"
	"strings"

	"github.com/gowaypoint/gowaypoint/waypoint/config"
	"github.com/gowaypoint/gowaypoint/waypoint/problems"
	"github.com/gowaypoint/gowaypoint/waypoint/xdsfields"
	"github.com/gowaypoint/gowaypoint/xdsclient"
)

// maxNamed is how many parts an answer to istiod names of those that have the same reason.
const maxPartsPerRejection = 5

// Behind implements xdsclient.Partial: it names the parts in whose place last good ones serve, those that Envoy would not accept either, and those
// that a push has made refuse. What this proxy merely does not support, in a service that never was good, is no news for istiod.
func (u *Updater) Behind(typeURL string) (out []xdsclient.Rejection) {
	u.mu.Lock()
	latest := u.latest
	u.mu.Unlock()
	if latest != nil && u.emptyGuard.confirm(typeURL, u.Active.Load(), latest, u.XDS.Status().Streams) {
		u.wakeup.Notify()
	}
	if typeURL != xdsclient.TypeListener && typeURL != xdsclient.TypeCluster {
		return nil // all else is a part of these
	}
	type reason struct{ name, details string }
	parts := map[reason]int{}    // how many have it
	outIndex := map[reason]int{} // its place in out
	for _, x := range append(u.emptyGuard.unapplied(), u.latestUnapplied()...) {
		if x.TypeURL != typeURL || !x.UsesLastGood && !x.NotifyIstiod {
			continue
		}
		details := x.Reason + " (it fails closed)"
		if x.UsesLastGood {
			details = x.Reason + " (the last valid version stays active)"
		}
		key := reason{x.Name, x.Reason}
		switch parts[key]++; {
		case parts[key] == 1:
			outIndex[key] = len(out)
			out = append(out, xdsclient.Rejection{Name: x.Name, Field: x.Resource, Reason: details})
		case parts[key] <= maxPartsPerRejection:
			out[outIndex[key]].Field += "; " + x.Resource
		}
	}
	for key, n := range parts {
		if n > maxPartsPerRejection {
			out[outIndex[key]].Field += fmt.Sprintf(" and %d more", n-maxPartsPerRejection)
		}
	}
	return out
}

// mistakes are the parts of the newest configuration that are not in force.
func (u *Updater) latestUnapplied() []config.UnappliedResource {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.compiler.Faults().Unapplied
}

// Problems implements [problems.Source]: what istiod wants and this configuration does not do, or not to the letter, and ports that are not open.
func (u *Updater) Problems() (all []problems.Problem) {
	if err := u.BindError(); err != nil {
		all = append(all, problems.Problem{Kind: problems.PortClosed, Reason: err.Error(), Serves: problems.ServesNone})
	}
	for _, b := range u.unappliedResources() {
		p := problems.Problem{
			Kind: problems.ConfigFailsClosed, Reason: b.Reason, Hint: troubleshootingHint(&b), Affects: b.Resource,
			Serves: problems.ServesNone,
		}
		if b.UsesLastGood {
			p.Kind, p.Serves = problems.ConfigStale, problems.ServesLastGood
		}
		all = append(all, p)
	}
	report := u.activeFaults()
	inexact := func(reason, part string) {
		all = append(all, problems.Problem{
			Kind: problems.ConfigPartlySupported, Reason: reason, Affects: part, Serves: problems.ServesAll,
		})
	}
	noted := map[string]bool{} // one remark can concern every service
	for _, n := range report.Notes {
		if !noted[n.Text] {
			noted[n.Text] = true
			inexact(n.Text, n.Resource)
		}
	}
	for _, e := range report.UnsupportedFields {
		if e.Class == xdsfields.Reported { // of what is refused, the part that has it says so
			inexact(fmt.Sprintf("field %s: %s", e.Path, e.Reason), e.Resource)
		}
	}
	return all
}

// whoAsks names the objects that a part is made of. istiod does not say which of them has set a field, but its names of chains and clusters end with their service's host.
func troubleshootingHint(b *config.UnappliedResource) string {
	_, host, ok := strings.Cut(b.Resource[max(strings.LastIndexByte(b.Resource, '|'), 0):], "|")
	switch {
	case !ok:
		return ""
	case b.TypeURL == xdsclient.TypeCluster:
		return "Check the DestinationRule for " + host + " and any EnvoyFilter that patches its cluster."
	}
	return "Check the most recently changed EnvoyFilter, WasmPlugin, TrafficExtension, VirtualService or " +
		"HTTPRoute for " + host + "."
}

// serving returns the faults of the Program in force. While a newer one waits, they are what they were when somebody asked last: within a second, for the log asks.
func (u *Updater) activeFaults() *config.Report {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.latest == u.Active.Load() {
		u.activeReport = u.compiler.Faults()
	}
	return u.activeReport
}

// behind returns what is not in force of all that istiod wants: parts that the compiler holds back or refuses, and resources that were rejected as a whole.
func (u *Updater) unappliedResources() []config.UnappliedResource {
	out := append(u.emptyGuard.unapplied(), u.activeFaults().Unapplied...)
	for _, url := range u.XDS.Types() {
		if u.XDS.Stats(url).Rejected == 0 { // somebody asks after each push, and there may be very many resources
			continue
		}
		for _, e := range u.XDS.Failures(url) {
			out = append(out, config.UnappliedResource{
				Resource: url[strings.LastIndexByte(url, '.')+1:] + " " + e.Name, Reason: e.Failure.Details,
				UsesLastGood: e.Accepted != nil,
			})
		}
	}
	return out
}
