package admin

import (
	"regexp"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/bootstrap"
)

// A statsInclusionPatterns selects the optional statistics that are enabled by
// the sidecar.istio.io/statsInclusion* annotations or by
// ProxyConfig.proxyStatsMatcher. By default Istio exports no per-cluster or
// per-listener Envoy statistics, because with thousands of Services they would
// dominate a scrape.
type statsInclusionPatterns []envoyStatNamePattern

type envoyStatNamePattern struct {
	settingName, patternText string
	matches                  func(name string) bool
}

func newStatsMatcher(requested bootstrap.StatsInclusionPatterns) (list statsInclusionPatterns) {
	for _, p := range requested.Prefixes {
		list = append(list, envoyStatNamePattern{
			"statsInclusionPrefixes", p, func(name string) bool { return strings.HasPrefix(name, p) },
		})
	}
	for _, p := range requested.Suffixes {
		list = append(list, envoyStatNamePattern{
			"statsInclusionSuffixes", p, func(name string) bool { return strings.HasSuffix(name, p) },
		})
	}
	for _, p := range requested.Regexps {
		re, err := regexp.Compile(`^(?:` + p + `)$`) // match the whole name, as in Envoy
		list = append(list, envoyStatNamePattern{
			"statsInclusionRegexps", p, func(name string) bool { return err == nil && re.MatchString(name) },
		})
	}
	return list
}

func (ip statsInclusionPatterns) matches(name string) bool {
	return slices.ContainsFunc(ip, func(p envoyStatNamePattern) bool { return p.matches(name) })
}

// warningsForUnmatchedPatterns returns a warning for each of the user's stats
// inclusion patterns that matches no statistic and so has no effect. The
// patterns are checked against stats, the statistics that are already
// registered, and against candidates, the optional statistics that a pattern
// can enable.
func (ip statsInclusionPatterns) warningsForUnmatchedPatterns(
	stats *metrics.Stats, candidates metrics.Source,
) (out []bootstrap.SettingReport) {
	if len(ip) == 0 {
		return nil
	}
	matched := make([]bool, len(ip))
	markMatches := func(name string) {
		for i := range ip {
			matched[i] = matched[i] || ip[i].matches(name)
		}
	}
	stats.Names(markMatches)
	candidates(func(_ uint64, _ bool, template string, values ...string) {
		markMatches(envoyStatName(template, values))
	})
	for i := range ip {
		if !matched[i] {
			out = append(out, bootstrap.SettingReport{
				Setting: "annotation sidecar.istio.io/" + ip[i].settingName + " or ProxyConfig.proxyStatsMatcher",
				Value:   ip[i].patternText,
				Reason:  "matches no statistic that gowaypoint exports with the active configuration",
			})
		}
	}
	return out
}

// registerOptionalStats exports the cluster and HBONE listener statistics that
// the inclusion patterns select.
func (s *Server) registerOptionalStats() {
	if len(s.statsMatcher) == 0 {
		return
	}
	s.dataSources.MetricsRegistry().Stats.Source(func(add func(uint64, bool, string, ...string)) {
		s.collectOptionalStats(func(value uint64, isCounter bool, template string, values ...string) {
			if s.statsMatcher.matches(envoyStatName(template, values)) {
				add(value, isCounter, template, values...)
			}
		})
	})
}

// envoyStatName returns Envoy's dotted name for a cluster or listener
// statistic, which is the name that stats inclusion patterns match. It replaces
// the placeholder in template with values[0], the cluster name or listener
// address. As in istiod's stat names, a semicolon is appended to a cluster
// name. For example, "cluster.{cluster_name}.upstream_cx_total" becomes
// "cluster.NAME;.upstream_cx_total".
func envoyStatName(template string, values []string) string {
	if rest, ok := strings.CutPrefix(template, "cluster.{cluster_name}"); ok {
		return "cluster." + values[0] + ";" + rest
	}
	_, rest, _ := strings.Cut(template, "}")
	return "listener." + strings.ReplaceAll(values[0], ":", "_") + rest
}

// collectOptionalStats calls add for each supported cluster and HBONE listener
// statistic, under its Envoy name.
func (s *Server) collectOptionalStats(add func(value uint64, isCounter bool, template string, values ...string)) {
	for name, c := range s.dataSources.Clusters().All() {
		counter := func(stat string, v uint64) { add(v, true, "cluster.{cluster_name}."+stat, name) }
		gauge := func(stat string, v int64) { add(clampToUint64(v), false, "cluster.{cluster_name}."+stat, name) }
		st := &c.Stats
		counter("upstream_rq_total", st.RequestsTotal.Load())
		gauge("upstream_rq_active", st.RequestsActive.Load())
		gauge("upstream_rq_pending_active", st.PendingActive.Load())
		counter("upstream_rq_pending_overflow", st.RequestOverflows.Load())
		counter("upstream_rq_timeout", st.Timeouts.Load())
		counter("upstream_rq_retry", st.RetriesTotal.Load())
		counter("upstream_rq_retry_overflow", st.RetryOverflows.Load())
		counter("retry_or_shadow_abandoned", st.RetriesAbandoned.Load())
		counter("upstream_cx_overflow", st.TCPSessionOverflows.Load())
		counter("upstream_cx_total", st.ConnectionsTotal.Load())
		gauge("upstream_cx_active", st.ConnectionsActive.Load())
		counter("upstream_cx_connect_fail", st.ConnectFailures.Load())
		counter("upstream_cx_none_healthy", st.NoHealthyHostErrors.Load())
		counter("outlier_detection.ejections_enforced_total", st.Ejections.Load())
		counter("outlier_detection.ejections_overflow", st.EjectionsOverflow.Load())
		hosts, ejected := c.Hosts(), int64(0)
		for _, h := range hosts {
			if h.Ejected() {
				ejected++
			}
		}
		gauge("membership_total", int64(len(hosts)))
		gauge("outlier_detection.ejections_active", ejected)
		breaker := func(open, remaining string, active int64, limit uint32) {
			left := int64(limit) - max(active, 0)
			gauge("circuit_breakers.default."+open, int64(boolToUint64(left <= 0)))
			gauge("circuit_breakers.default."+remaining, left)
		}
		l := c.Config().CircuitBreakers
		breaker("cx_open", "remaining_cx", st.ConnectionsActive.Load(), l.MaxConnections)
		breaker("rq_pending_open", "remaining_pending", st.PendingActive.Load(), l.MaxPending)
		breaker("rq_open", "remaining_rq", st.StreamsActive.Load(), l.MaxRequests)
		// A retry budget's limit varies with the requests in flight.
		if l.RetryBudget == nil {
			breaker("rq_retry_open", "remaining_retries", st.RetriesActive.Load(), l.MaxRetries)
		}
	}
	for _, l := range s.dataSources.CompiledConfig().Listeners {
		// There is one HBONE port, and all of its connections are counted
		// together.
		if len(l.Addresses) > 0 {
			address := strings.ReplaceAll(l.Addresses[0].String(), ":", "_")
			accepted, active := s.dataSources.ConnectionCounts()
			add(accepted, true, "listener.{listener_address}.downstream_cx_total", address)
			add(clampToUint64(active), false, "listener.{listener_address}.downstream_cx_active", address)
			return
		}
	}
}
