package rollout

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/internal/cli/top"
	"github.com/gowaypoint/gowaypoint/internal/istioname"
	"github.com/gowaypoint/gowaypoint/internal/proxysetting"
	"github.com/gowaypoint/gowaypoint/telemetry/tap"
	"github.com/gowaypoint/gowaypoint/waypoint/admin"
	"github.com/gowaypoint/gowaypoint/waypoint/diagnosis"
)

// This file has the rule for a denial that one of gowaypoint's settings would lift. The
// policies allow such a request on Envoy, so one denial is evidence enough, however rare
// the request is. The proxy decides which denials those are.

// sparseRounds is how long a watch waits for such a denial. With the default length of a
// round, it sees a request that is sent every 20 seconds.
const sparseRounds = 8

const settingsGuideURL = guidesURL + "unexpected-403.md#list-gateways-and-escaped-slashes"

// maxDenialsShown limits the error message of a switch that they undo.
const maxDenialsShown = 5

// matcherBySetting names, for each setting, the RBAC matcher without which the
// setting changes no decision of an AuthorizationPolicy.
var matcherBySetting = map[string]string{
	proxysetting.TrustedGateways:    `"remote_ip"`,
	proxysetting.KeepEscapedSlashes: `uri_template`,
}

// A missingEntry is what a setting would have to list to lift a denial.
type missingEntry struct{ setting, value string }

// missingEntries returns the entries that together would lift the denials that c counts.
func missingEntries(c *diagnosis.LiftableCount) (entries []missingEntry) {
	for setting := range strings.SplitSeq(c.Settings, ",") {
		value := c.Service
		if setting == proxysetting.TrustedGateways {
			value = c.Client
		}
		entries = append(entries, missingEntry{setting, value})
	}
	return entries
}

// oldDenials describes which of those denials the old pods had. The zero value means that
// this is unknown.
type oldDenials struct {
	isKnown bool
	// areCounted is true if the old pods count these denials, as the new ones do. entries
	// then has all that they had.
	areCounted bool
	entries    map[missingEntry]bool
	// needed has the settings that old pods without those counts evidently needed too.
	needed map[string]bool
}

// readOldDenials returns the denials of the old pods, whose traffic is in before.
// listsGateways is true if they have [proxysetting.TrustedGateways], which Envoy ignores.
func readOldDenials(before sample, runsEnvoy, listsGateways bool) oldDenials {
	old := oldDenials{
		isKnown: runsEnvoy || len(before) > 0,
		entries: map[missingEntry]bool{},
		needed:  map[string]bool{},
	}
	for i := 0; i < len(before) && !runsEnvoy; i++ {
		counters := &before[i].last
		for _, c := range counters.LiftableDenials {
			for _, entry := range missingEntries(&c) {
				old.entries[entry] = true
			}
		}
		switch {
		case counters.LiftableDenials != nil:
			old.areCounted = true
		case showsStricterRules(counters):
			old.needed[proxysetting.TrustedGateways] = true
			old.needed[proxysetting.KeepEscapedSlashes] = true
		case listsGateways: // No release has trusted a caller that the list omits.
			old.needed[proxysetting.TrustedGateways] = true
		}
	}
	return old
}

// showsStricterRules reports whether a gowaypoint that does not count these denials has the
// rules that cause them. Only such a release counts unmatched denials or gives these reasons.
func showsStricterRules(counters *admin.TopResponse) bool {
	isFromStricterRule := func(d *tap.Request) bool {
		return strings.Contains(d.Reason, "is not a known gateway") || strings.Contains(d.Reason, "to allow the escaped slash")
	}
	return len(counters.Unmatched) > 0 || slices.ContainsFunc(counters.Denials, isFromStricterRule)
}

// include reports whether the old pods lacked one of the entries that c needs.
func (old *oldDenials) include(c *diagnosis.LiftableCount) bool {
	return slices.ContainsFunc(missingEntries(c), func(e missingEntry) bool {
		return old.entries[e] || old.needed[e.setting]
	})
}

// mayRise reports whether the new pods may have a rule that the old ones lacked, and that
// applies to a policy in listeners, a configuration dump.
func (old *oldDenials) mayRise(listeners []byte) bool {
	if !old.isKnown || old.areCounted {
		return false
	}
	for setting, matcher := range matcherBySetting {
		if !old.needed[setting] && bytes.Contains(listeners, []byte(matcher)) {
			return true
		}
	}
	return false
}

// newLiftableDenials describes the denials of the new pods that a setting would lift, other
// than those that the old pods are known to have had.
func (t *trafficChange) newLiftableDenials() (lines []string) {
	seen := map[[3]string]bool{}
	for i := range t.after {
		first, last := t.after[i].first.LiftableDenials, t.after[i].last.LiftableDenials
		for _, c := range last {
			isUnchanged := func(earlier diagnosis.LiftableCount) bool {
				return earlier.Key() == c.Key() && earlier.Denials == c.Denials
			}
			if seen[c.Key()] || t.oldDenials.include(&c) || slices.ContainsFunc(first, isUnchanged) {
				continue
			}
			seen[c.Key()] = true
			lines = append(lines, top.Printable(fmt.Sprintf("a request from %s to %s was denied, which %s would allow: %s",
				istioname.TrimScheme(c.Client), c.Service, strings.ReplaceAll(c.Settings, ",", " and "), c.Reason)))
		}
	}
	return lines
}

// newDenial returns an error if a setting would lift a denial of the new pods, and the old
// pods had no such denial.
func (t *trafficChange) newDenial() error {
	lines := t.newLiftableDenials()
	if len(lines) == 0 || !t.oldDenials.isKnown {
		return nil
	}
	return errors.New(strings.Join(lines[:min(len(lines), maxDenialsShown)], "\n") +
		"\nThe old pods had no such denial. If the request is legitimate, add the setting first: " + settingsGuideURL)
}
