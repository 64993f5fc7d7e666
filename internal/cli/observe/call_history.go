// Package observe reads a mesh's callers from Istio's standard metrics in
// Prometheus. From that history, it determines whether policies are safe to
// enforce.
package observe

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/prometheus/common/model"

	"github.com/gowaypoint/gowaypoint/authz/x/traffic"
)

// HistoryOptions selects the namespaces and the period that [ReadCallHistory]
// queries.
type HistoryOptions struct {
	Namespaces []string
	// The period ends at Now and has the length LookbackPeriod.
	Now            time.Time
	LookbackPeriod time.Duration
	// QueryStep is the query resolution and must be a whole number of seconds.
	// It must exceed the scrape interval, because a step without a sample
	// counts as a gap.
	QueryStep time.Duration
	// OnProgress, if not nil, is called with the percentage read so far after
	// each slice of the period has been queried.
	OnProgress func(percent int)
}

const (
	// stepsPerRangeQuery is the initial number of steps per range query, which
	// is one day at the default step.
	stepsPerRangeQuery = 96
	// maxQuerySteps limits the length of a period, and with it the time and
	// memory used. It is about a year at the default step.
	maxQuerySteps = 36_000
)

// A CallHistory holds the calls between workloads that Prometheus recorded
// during a period. It also records when Prometheus was scraping each proxy.
// [ReadCallHistory] creates it.
type CallHistory struct {
	traffic.ObservationWindow
	ObservedServiceCalls []traffic.ObservedTrafficSummary

	// Step i ends at firstStepEnd + i*step.
	firstStepEnd time.Time
	stepDuration time.Duration
	stepCount    int

	countsByClientAndDestination map[traffic.ClientDestinationPair]*trafficStatsPerClientAndDest
	// scrapedIntervalsByProxy records the steps in which Prometheus has a
	// sample from a proxy. The key is the NAMESPACE/NAME of the proxy's
	// Deployment, or sharedZtunnelProxyName for all ztunnels.
	scrapedIntervalsByProxy map[string]timeIntervalSet
}

const sharedZtunnelProxyName = "ztunnel"

type timeIntervalSet []bool

func (s timeIntervalSet) unionWith(other timeIntervalSet) {
	for i, has := range other {
		s[i] = s[i] || has
	}
}

type trafficStatsPerClientAndDest struct {
	activeTimeIntervals             timeIntervalSet
	numRequestsOrConnections        float64
	hasAllowedCalls, hasDeniedCalls bool // whether such an outcome was recorded
}

// ReadCallHistory queries Prometheus for the HTTP requests and TCP connections
// that workloads in o.Namespaces received.
func ReadCallHistory(ctx context.Context, p *Prometheus, o HistoryOptions) (*CallHistory, error) {
	switch {
	case o.QueryStep < time.Second || o.QueryStep%time.Second != 0:
		return nil, fmt.Errorf("invalid step %s: must be a whole number of seconds", o.QueryStep)
	case o.LookbackPeriod < o.QueryStep:
		return nil, fmt.Errorf("the period (%s) is shorter than one step (%s); use a smaller --step",
			model.Duration(o.LookbackPeriod), model.Duration(o.QueryStep))
	case o.LookbackPeriod/o.QueryStep > maxQuerySteps:
		return nil, fmt.Errorf("the period has more than %d steps; use a larger --step", maxQuerySteps)
	}
	// Query frontends move timestamps to a multiple of the step, which could
	// drop the newest samples. Aligned steps pass through them unchanged.
	endOfStep := func(t time.Time) time.Time {
		seconds := int64(o.QueryStep.Seconds())
		return time.Unix((t.Unix()/seconds+1)*seconds, 0).UTC()
	}
	h := &CallHistory{
		firstStepEnd: endOfStep(o.Now.Add(-o.LookbackPeriod)), stepDuration: o.QueryStep,
		countsByClientAndDestination: map[traffic.ClientDestinationPair]*trafficStatsPerClientAndDest{},
		scrapedIntervalsByProxy:      map[string]timeIntervalSet{},
	}
	h.stepCount = int(endOfStep(o.Now).Sub(h.firstStepEnd)/o.QueryStep) + 1
	h.Start, h.End, h.Namespaces = h.stepEnd(-1), o.Now.UTC().Truncate(time.Second), o.Namespaces
	queries := h.buildRangeQueries()
	for from, size := 0, stepsPerRangeQuery; from < h.stepCount; {
		to := min(from+size, h.stepCount)
		err := h.queryPrometheusForIntervals(ctx, p, queries, from, to)
		if errors.Is(err, errQueryTooLarge) && to-from > 1 {
			size = (to - from) / 2
			continue
		}
		if err != nil {
			return nil, err
		}
		if from = to; o.OnProgress != nil {
			o.OnProgress(100 * to / h.stepCount)
		}
	}
	h.summarizeTrafficAndMissingData()
	return h, nil
}

func (h *CallHistory) stepEnd(step int) time.Time {
	return h.firstStepEnd.Add(time.Duration(step) * h.stepDuration)
}

// stepAt returns the index of the Prometheus query step that contains t.
func (h *CallHistory) stepAt(t time.Time) int {
	return min(max(int(math.Ceil(float64(t.Sub(h.firstStepEnd))/float64(h.stepDuration))), 0), h.stepCount-1)
}

// A rangeQuery is a PromQL expression and the function that handles each series
// in its result.
type rangeQuery struct {
	expr         string
	handleSeries func(*model.SampleStream)
}

func (h *CallHistory) buildRangeQueries() (queries []rangeQuery) {
	var names []string
	for _, name := range h.Namespaces {
		names = append(names, regexp.QuoteMeta(name))
	}
	namespaces, step := strconv.Quote(strings.Join(names, "|")), model.Duration(h.stepDuration).String()
	const labels = "reporter, source_principal, source_workload, source_workload_namespace, destination_service, " +
		"destination_port, " +
		"destination_service_namespace, destination_workload, destination_workload_namespace, response_code, " +
		"response_flags"
	for _, metric := range []string{requestsMetric, tcpOpenedMetric, tcpClosedMetric} {
		for _, selector := range []string{
			`reporter="waypoint", destination_service_namespace=~` + namespaces,
			`reporter="destination", destination_workload_namespace=~` + namespaces,
		} {
			// increase() misses the first increment of a series, which is the
			// only trace of a client that called once. This query therefore
			// yields a sample for every series that exists, and counts the
			// whole value of a new series.
			text := fmt.Sprintf(
				`sum by (%[1]s) ((last_over_time(%[2]s) unless last_over_time(%[2]s offset %[3]s)) or increase(%[2]s) or 0 * last_over_time(%[2]s))`,
				labels, metric+"{"+selector+"}["+step+"]", step)
			queries = append(queries, rangeQuery{text, func(s *model.SampleStream) { h.addCalls(metric, s) }})
		}
	}
	// Older scrape configurations use the labels kubernetes_namespace and
	// kubernetes_pod_name.
	text := fmt.Sprintf(
		`count by (component, namespace, pod) (count_over_time(istio_build{component="proxy", namespace=~%[1]s}[%[2]s])) or `+
			`count by (component, kubernetes_namespace, kubernetes_pod_name) (count_over_time(istio_build{component="proxy", kubernetes_namespace=~%[1]s}[%[2]s])) or `+
			`count by (component) (count_over_time(istio_build{component="ztunnel"}[%[2]s]))`, namespaces, step)
	return append(queries, rangeQuery{text, h.addProxySamples})
}

const (
	requestsMetric  = "istio_requests_total"
	tcpOpenedMetric = "istio_tcp_connections_opened_total"
	tcpClosedMetric = "istio_tcp_connections_closed_total"
)

// queryPrometheusForIntervals runs the Prometheus range queries for the time
// steps with indexes in [from, to), and adds the results to h. It records
// nothing unless every query succeeds, so it can be retried.
func (h *CallHistory) queryPrometheusForIntervals(
	ctx context.Context, p *Prometheus, queries []rangeQuery, from, to int,
) error {
	results := make([]model.Matrix, len(queries))
	var warnings []string
	for i, q := range queries {
		result, more, err := p.queryRange(ctx, q.expr, h.stepEnd(from), h.stepEnd(to-1), h.stepDuration)
		if err != nil {
			return err
		}
		results[i], warnings = result, append(warnings, more...)
	}
	for i, result := range results {
		for _, series := range result {
			if series != nil {
				queries[i].handleSeries(series)
			}
		}
	}
	h.Warnings = slices.Compact(slices.Sorted(slices.Values(append(h.Warnings, warnings...))))
	return nil
}

// labelValue returns the value of the named label of s. It returns "" for
// "unknown", which Istio writes for a missing value.
func labelValue(s *model.SampleStream, name model.LabelName) string {
	if value := string(s.Metric[name]); value != "unknown" {
		return value
	}
	return ""
}

func (h *CallHistory) addCalls(metric string, s *model.SampleStream) {
	e := traffic.ClientDestinationPair{
		MetricReporter: labelValue(s, "reporter"), Protocol: "tcp",
		ClientIdentity: strings.TrimPrefix(labelValue(s, "source_principal"), "spiffe://"),
		Namespace:      labelValue(s, "destination_service_namespace"), Service: labelValue(s, "destination_service"),
	}
	if metric == requestsMetric {
		e.Protocol = "http"
	}
	if name := labelValue(s, "source_workload"); e.ClientIdentity == "" && name != "" {
		e.SourceWorkload = labelValue(s, "source_workload_namespace") + "/" + name
	}
	if e.MetricReporter == traffic.ReporterDestination {
		e.Namespace, e.Workload = labelValue(s, "destination_workload_namespace"), labelValue(s, "destination_workload")
	}
	if port, err := strconv.ParseUint(labelValue(s, "destination_port"), 10, 16); err == nil {
		e.Port = uint16(port)
	}
	c := h.countsByClientAndDestination[e]
	if c == nil {
		c = &trafficStatsPerClientAndDest{activeTimeIntervals: make(timeIntervalSet, h.stepCount)}
		h.countsByClientAndDestination[e] = c
	}
	// ztunnel can count a connection as opened before it applies its policies,
	// so the outcome of a connection is known only once it is closed.
	denied := labelValue(s, "response_code") == "403" || labelValue(s, "response_flags") == "DENY"
	c.hasDeniedCalls = c.hasDeniedCalls || denied
	c.hasAllowedCalls = c.hasAllowedCalls || !denied && metric != tcpOpenedMetric
	for _, sample := range s.Values {
		c.activeTimeIntervals[h.stepAt(sample.Timestamp.Time())] = true
		if metric != tcpClosedMetric && sample.Value > 0 {
			c.numRequestsOrConnections += float64(sample.Value)
		}
	}
}

func (h *CallHistory) addProxySamples(s *model.SampleStream) {
	name := sharedZtunnelProxyName
	if labelValue(s, "component") != sharedZtunnelProxyName {
		// A Deployment's pods are named NAME-HASH-SUFFIX.
		parts := strings.Split(cmp.Or(labelValue(s, "pod"), labelValue(s, "kubernetes_pod_name")), "-")
		name = cmp.Or(labelValue(s, "namespace"), labelValue(s, "kubernetes_namespace")) + "/" +
			strings.Join(parts[:max(len(parts)-2, 1)], "-")
	}
	if h.scrapedIntervalsByProxy[name] == nil {
		h.scrapedIntervalsByProxy[name] = make(timeIntervalSet, h.stepCount)
	}
	for _, sample := range s.Values {
		h.scrapedIntervalsByProxy[name][h.stepAt(sample.Timestamp.Time())] = true
	}
}

func (h *CallHistory) summarizeTrafficAndMissingData() {
	scraped := make(timeIntervalSet, h.stepCount)
	for steps := range maps.Values(h.scrapedIntervalsByProxy) {
		scraped.unionWith(steps)
	}
	for e, c := range h.countsByClientAndDestination {
		scraped.unionWith(c.activeTimeIntervals)
		h.ObservedServiceCalls = append(h.ObservedServiceCalls, traffic.ObservedTrafficSummary{
			ClientDestinationPair: e, Denied: c.hasDeniedCalls && !c.hasAllowedCalls,
			Count:     int(min(max(math.Round(c.numRequestsOrConnections), 1), traffic.MaxCallCount)),
			FirstSeen: h.stepEnd(slices.Index(c.activeTimeIntervals, true)),
		})
	}
	slices.SortFunc(h.ObservedServiceCalls, func(a, b traffic.ObservedTrafficSummary) int {
		return cmp.Or(cmp.Compare(a.Namespace, b.Namespace), cmp.Compare(a.Service, b.Service),
			cmp.Compare(b.MetricReporter, a.MetricReporter),
			cmp.Compare(a.Workload, b.Workload), cmp.Compare(a.ClientIdentity, b.ClientIdentity),
			cmp.Compare(a.SourceWorkload, b.SourceWorkload),
			cmp.Compare(a.Protocol, b.Protocol), cmp.Compare(a.Port, b.Port))
	})
	h.PeriodsWithoutMetrics = h.findPeriodsWithoutMetrics(scraped, 0)
}

// findPeriodsWithoutMetrics returns the time periods in which Prometheus has no
// sample.
//
// The observed time range is divided into equal intervals, the steps of a range
// query. scraped[i] is true if interval i has a sample. Intervals before the
// index from are ignored. So is the last interval, which has only just begun.
func (h *CallHistory) findPeriodsWithoutMetrics(scraped timeIntervalSet, from int) (gaps []traffic.TimeRange) {
	for i := from; i < h.stepCount-1; i++ {
		switch {
		case scraped[i]:
		case i > from && !scraped[i-1]:
			gaps[len(gaps)-1].End = h.stepEnd(i)
		default:
			gaps = append(gaps, traffic.TimeRange{Start: h.stepEnd(i - 1), End: h.stepEnd(i)})
		}
	}
	return gaps
}
