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
const maxNamed = 5

// Behind implements xdsclient.Partial: it names the parts in whose place last good ones serve, those that Envoy would not accept either, and those
// that a push has made refuse. What this proxy merely does not support, in a service that never was good, is no news for istiod.
func (u *Updater) Behind(typeURL string) (out []xdsclient.Rejection) {
	u.mu.Lock()
	latest := u.latest
	u.mu.Unlock()
	if latest != nil && u.empty.confirm(typeURL, u.InForce.Load(), latest, u.XDS.Status().Streams) {
		u.changed.Ring()
	}
	if typeURL != xdsclient.TypeListener && typeURL != xdsclient.TypeCluster {
		return nil // all else is a part of these
	}
	type reason struct{ name, why string }
	parts := map[reason]int{}  // how many have it
	answer := map[reason]int{} // its place in out
	for _, x := range append(u.empty.behind(), u.mistakes()...) {
		if x.TypeURL != typeURL || !x.LastGood && !x.News {
			continue
		}
		why := x.Reason + " (it fails closed)"
		if x.LastGood {
			why = x.Reason + " (the last valid version stays active)"
		}
		key := reason{x.Name, x.Reason}
		switch parts[key]++; {
		case parts[key] == 1:
			answer[key] = len(out)
			out = append(out, xdsclient.Rejection{Name: x.Name, Field: x.Resource, Reason: why})
		case parts[key] <= maxNamed:
			out[answer[key]].Field += "; " + x.Resource
		}
	}
	for key, n := range parts {
		if n > maxNamed {
			out[answer[key]].Field += fmt.Sprintf(" and %d more", n-maxNamed)
		}
	}
	return out
}

// mistakes are the parts of the newest configuration that are not in force.
func (u *Updater) mistakes() []config.Behind {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.compiler.Faults().Behind
}

// Problems implements [problems.Source]: what istiod wants and this configuration does not do, or not to the letter, and ports that are not open.
func (u *Updater) Problems() (all []problems.Problem) {
	if err := u.BindError(); err != nil {
		all = append(all, problems.Problem{Kind: problems.Port, Reason: err.Error(), Serves: problems.Nobody})
	}
	for _, b := range u.behind() {
		p := problems.Problem{Kind: problems.Refused, Reason: b.Reason, LookAt: whoAsks(&b), Affects: b.Resource, Serves: problems.Nobody}
		if b.LastGood {
			p.Kind, p.Serves = problems.Behind, problems.LastGood
		}
		all = append(all, p)
	}
	report := u.serving()
	inexact := func(reason, part string) {
		all = append(all, problems.Problem{Kind: problems.Inexact, Reason: reason, Affects: part, Serves: problems.Everything})
	}
	noted := map[string]bool{} // one remark can concern every service
	for _, n := range report.Notes {
		if !noted[n.Text] {
			noted[n.Text] = true
			inexact(n.Text, n.Resource)
		}
	}
	for _, e := range report.Entries {
		if e.Class == xdsfields.Reported { // of what is refused, the part that has it says so
			inexact(fmt.Sprintf("field %s: %s", e.Path, e.Why), e.Resource)
		}
	}
	return all
}

// whoAsks names the objects that a part is made of. istiod does not say which of them has set a field, but its names of chains and clusters end with their service's host.
func whoAsks(b *config.Behind) string {
	_, host, ok := strings.Cut(b.Resource[max(strings.LastIndexByte(b.Resource, '|'), 0):], "|")
	switch {
	case !ok:
		return ""
	case b.TypeURL == xdsclient.TypeCluster:
		return "Check the DestinationRule for " + host + " and any EnvoyFilter that patches its cluster."
	}
	return "Check the most recently changed EnvoyFilter, WasmPlugin, TrafficExtension, VirtualService or HTTPRoute for " + host + "."
}

// serving returns the faults of the Program in force. While a newer one waits, they are what they were when somebody asked last: within a second, for the log asks.
func (u *Updater) serving() *config.Report {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.latest == u.InForce.Load() {
		u.inForce = u.compiler.Faults()
	}
	return u.inForce
}

// behind returns what is not in force of all that istiod wants: parts that the compiler holds back or refuses, and resources that were rejected as a whole.
func (u *Updater) behind() []config.Behind {
	out := append(u.empty.behind(), u.serving().Behind...)
	for _, url := range u.XDS.Types() {
		if u.XDS.Stats(url).Rejected == 0 { // somebody asks after each push, and there may be very many resources
			continue
		}
		for _, e := range u.XDS.Failures(url) {
			out = append(out, config.Behind{
				Resource: url[strings.LastIndexByte(url, '.')+1:] + " " + e.Name, Reason: e.Failure.Details, LastGood: e.Accepted != nil,
			})
		}
	}
	return out
}
