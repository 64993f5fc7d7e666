package observe

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"

	"github.com/prometheus/common/model"

	"github.com/gowaypoint/gowaypoint/authz/x/dryrun"
	"github.com/gowaypoint/gowaypoint/internal/shared/lazyregexp"
)

const (
	requestsMetric  = "istio_requests_total"
	tcpOpenedMetric = "istio_tcp_connections_opened_total"
	tcpClosedMetric = "istio_tcp_connections_closed_total"

	// podLabels name the scraped pod. Older scrape configurations use the second
	// pair.
	podLabels  = "namespace, pod, kubernetes_namespace, kubernetes_pod_name"
	callLabels = podLabels + ", reporter, source_principal, source_workload, source_workload_namespace, " +
		"connection_security_policy, destination_service, destination_service_namespace, destination_port, " +
		"destination_workload, destination_workload_namespace"
)

// queries returns the queries for h.Namespaces. Each includes selector.
func (h *CallHistory) queries(selector string) []rangeQuery {
	step := model.Duration(h.stepDuration).String()
	series := func(metric, matchers string) string {
		return metric + "{" + strings.Trim(selector+matchers, ", ") + "}[" + step + "]"
	}
	// increase() misses the first increment of a series, which is the only trace
	// of a client that called once. This query therefore yields a sample for every
	// series that exists, and counts the whole value of a new series.
	increase := func(labels, series string) string {
		return fmt.Sprintf(`sum by (%[1]s) ((last_over_time(%[2]s) unless last_over_time(%[2]s offset %[3]s)) `+
			`or increase(%[2]s) or 0 * last_over_time(%[2]s))`, labels, series, step)
	}
	// A waypoint names no Service for a redirect or a pod's address.
	atWaypoint := `reporter="waypoint", destination_service_namespace=~` + h.namespacePattern("unknown", "")
	atPod := `reporter="destination", destination_workload_namespace=~` + h.namespacePattern()
	var all []rangeQuery
	for _, metric := range []string{requestsMetric, tcpOpenedMetric, tcpClosedMetric} {
		for _, matchers := range []string{atWaypoint, atPod} {
			all = append(all, rangeQuery{
				increase(callLabels+", response_code, response_flags, grpc_response_status", series(metric, matchers)),
				func(s *model.SampleStream) { h.addCall(metric, s) },
			})
		}
	}
	return append(all,
		// ztunnel counts a connection as opened before it applies its policies.
		rangeQuery{fmt.Sprintf("sum by (%[1]s) (last_over_time(%[2]s)) > sum by (%[1]s) (last_over_time(%[3]s))",
			callLabels,
			series(tcpOpenedMetric, atPod+`, response_flags!="DENY"`),
			series(tcpClosedMetric, atPod+`, response_flags="DENY"`),
		), h.addOpenConnections},
		rangeQuery{fmt.Sprintf("count by (%s, component, %s) (count_over_time(%s))",
			podLabels, strings.Join(clusterLabels(), ", "), series("istio_build", `component=~"proxy|ztunnel"`),
		), h.addScrapes},
		rangeQuery{"max by (" + podLabels + ") (max_over_time(" + series("up", "") + ")) == 0", h.addFailedScrapes},
		rangeQuery{
			"count by (" + podLabels + ", destination_service, request_protocol, policy_version) (count_over_time(" +
				series(dryrun.PoliciesMetric, "") + "))",
			h.addPolicyVersions,
		},
		rangeQuery{
			increase(podLabels+", destination_service, request_protocol, policy_version, destination_workload, "+
				"destination_workload_namespace, source_principal, result, dry_run_result",
				series(dryrun.CallsMetric, "")),
			h.addMeasuredCall,
		},
	)
}

// namespacePattern returns a quoted regular expression for h.Namespaces and the
// given further values.
func (h *CallHistory) namespacePattern(more ...string) string {
	if len(h.Namespaces) == 0 {
		return `".*"`
	}
	for _, name := range h.Namespaces {
		more = append(more, regexp.QuoteMeta(name))
	}
	return strconv.Quote(strings.Join(more, "|"))
}

// matcherPattern matches the first label matcher of a selector. The quotes of
// the value are optional, because shells remove them.
var matcherPattern = lazyregexp.New(
	`^\s*([A-Za-z_]\w*)\s*(=~|!~|!=|=)\s*(?:("(?:[^"\\]|\\.)*")|'([^']*)'|([^,"'=\s][^,"']*?))\s*(?:,|$)`)

// ParseSelector converts selectors such as cluster=prod or {env=~"a|b"} to one
// list of PromQL label matchers, each of which ends with a comma.
func ParseSelector(selectors []string) (string, error) {
	var b strings.Builder
	for _, text := range selectors {
		rest := strings.TrimSpace(text)
		if inner, ok := strings.CutPrefix(rest, "{"); ok {
			rest = strings.TrimSuffix(inner, "}")
		}
		for first := true; first || rest != ""; first = false {
			m := matcherPattern().FindStringSubmatch(rest)
			if m == nil {
				return "", fmt.Errorf("%q must have the form NAME=VALUE, such as cluster=production", text)
			}
			value := m[4] + m[5]
			if m[3] != "" {
				var err error
				if value, err = strconv.Unquote(m[3]); err != nil {
					return "", fmt.Errorf("%q has an invalid escape sequence", text)
				}
			}
			b.WriteString(m[1] + m[2] + strconv.Quote(value) + ", ")
			rest = rest[len(m[0]):]
		}
	}
	return b.String(), nil
}
