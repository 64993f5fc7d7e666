package rollout

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/gowaypoint/gowaypoint/authz/x/model/waypointpod"
	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
	"github.com/gowaypoint/gowaypoint/internal/tools/cluster/top"
	"github.com/gowaypoint/gowaypoint/internal/tools/cluster/trafficdiff"
	"github.com/gowaypoint/gowaypoint/waypoint/status/problems"
)

// This file has the rule for a denial that one of gowaypoint's settings would lift. The
// policies allow such a request on Envoy, so one denial is evidence enough, however rare
// the request is. The proxy decides which denials those are.

// sparseRounds is how long a watch waits for such a denial. With the default length of a
// round, it sees a request that is sent every 20 seconds.
const sparseRounds = 8

// maxDenialsShown limits the lines for each setting, so that one cannot hide the other.
const maxDenialsShown = 5

// isReadyEnvoy reports whether the replica is ready and runs Envoy. The name of its image
// counts only if it could not be queried.
func (p *proxyStatus) isReadyEnvoy() bool {
	if p.version == "" {
		return p.ready && waypointpod.RunsEnvoy(p.image)
	}
	return p.ready && p.isEnvoy
}

// hasStricterRule reports whether the replica has an RBAC matcher with which gowaypoint
// can deny more than Envoy.
func (p *proxyStatus) hasStricterRule() bool {
	if p.policies == nil {
		return false
	}
	listeners := p.policies.listeners
	return bytes.Contains(listeners, []byte(`"remote_ip"`)) || bytes.Contains(listeners, []byte("uri_template"))
}

// liftableDenials describes the denials in s of the last period that a setting would lift.
// Their destination must start with one of hosts, so "" selects all. It compares ages,
// because a replica's clock may differ from the local one.
func liftableDenials(s trafficdiff.Sample, period time.Duration, hosts ...string) (lines []string) {
	seen := map[[3]string]bool{}
	shown := map[string]int{}
	for i := range s {
		counters := &s[i].Last
		for _, c := range counters.LiftableDenials {
			if strings.HasPrefix(c.Service, "direct-") && !strings.Contains(c.Service, ".") {
				c.Service = problems.PodIPs // in place of their filter chain
			}
			selects := func(host string) bool { return strings.HasPrefix(c.Service, host) }
			isSelected := slices.ContainsFunc(hosts, selects)
			isRecent := counters.TakenAt.Sub(c.Last) <= period
			if !isSelected || !isRecent || seen[c.Key()] || shown[c.Settings] == maxDenialsShown {
				continue
			}

			seen[c.Key()] = true
			shown[c.Settings]++
			lines = append(lines, top.Printable(fmt.Sprintf("a request from %s to %s was denied, which %s would allow: %s",
				istioname.TrimScheme(c.Client), c.Service, strings.ReplaceAll(c.Settings, ",", " and "), c.Reason)))
		}
	}
	return lines
}

// settingAdvice names the waypoint w, because the settings of its predecessor do not
// replace its own.
func settingAdvice(w waypointRef) string {
	return fmt.Sprintf("If the request is legitimate, add the setting to waypoint %s: %s", w,
		guidesURL+"unexpected-403.md#list-gateways-and-escaped-slashes")
}

// deniedSinceEnvoy returns an error if a setting would lift a denial in s, the traffic of
// the waypoint w. It covers the given hosts, whose traffic began to leave Envoy at start.
func deniedSinceEnvoy(s trafficdiff.Sample, w waypointRef, start time.Time, hosts ...string) error {
	lines := liftableDenials(s, time.Since(start), hosts...)
	if len(lines) == 0 {
		return nil
	}
	err := fmt.Errorf("%s\nEnvoy allows such requests. %s", strings.Join(lines, "\n"), settingAdvice(w))
	return skippableError{error: err, flag: "--verify 0", condition: "If the denial is intended"}
}

// checkLiftableDenials warns about the recent denials that a setting would lift. They do
// not fail the report, because any client can cause one.
func (r *StatusReport) checkLiftableDenials(proxies []*proxyStatus) {
	var s trafficdiff.Sample
	for _, p := range proxies {
		if p.topSnapshot != nil {
			s = append(s, trafficdiff.Interval{Last: *p.topSnapshot})
		}
	}
	for _, line := range liftableDenials(s, trafficdiff.RecentTime, "") {
		r.addCheck("failures", Warning, "in the last minute, "+line, settingAdvice(r.waypoint()))
	}
}
