// Package observe reads a mesh's callers from the metrics in Prometheus.
// From that history, it determines whether policies are safe to
// enforce.
package observe

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/prometheus/common/model"

	"github.com/gowaypoint/gowaypoint/internal/tools/policy/traffic"
)

// HistoryOptions selects the namespaces and the period that [ReadCallHistory]
// queries.
type HistoryOptions struct {
	// Namespaces is empty for all namespaces.
	Namespaces []string
	// Selector restricts every query. It is a result of [ParseSelector].
	Selector string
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

	// Step i ends at firstStepEnd + i*step.
	firstStepEnd time.Time
	stepDuration time.Duration
	stepCount    int

	calls    map[traffic.ClientDestinationPair]*call
	measured map[measuredKey]*measuredCall
	// proxies is keyed by the NAMESPACE/NAME of a proxy's Deployment, or by
	// ztunnelName for all ztunnels.
	proxies map[string]*scrapedProxy
	// clusters holds the values of each label that may name a cluster.
	clusters map[model.LabelName]map[string]bool
}

// A stepSet has one element for each step of a history.
type stepSet []bool

// add adds the steps of other to s.
func (s stepSet) add(other stepSet) {
	for i, has := range other {
		s[i] = s[i] || has
	}
}

// since reports whether s has a step with at least the given index.
func (s stepSet) since(step int) bool { return step < len(s) && slices.Contains(s[step:], true) }

// mark returns s with the steps added in which series has a sample of at least
// the given value. It allocates s if that is nil.
func (h *CallHistory) mark(s stepSet, series *model.SampleStream, least model.SampleValue) stepSet {
	if s == nil {
		s = make(stepSet, h.stepCount)
	}
	for _, sample := range series.Values {
		if sample.Value >= least {
			s[h.stepAt(sample.Timestamp.Time())] = true
		}
	}
	return s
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
		firstStepEnd: endOfStep(o.Now.Add(-o.LookbackPeriod)),
		stepDuration: o.QueryStep,
		calls:        map[traffic.ClientDestinationPair]*call{},
		measured:     map[measuredKey]*measuredCall{},
		proxies:      map[string]*scrapedProxy{},
		clusters:     map[model.LabelName]map[string]bool{},
	}
	h.stepCount = int(endOfStep(o.Now).Sub(h.firstStepEnd)/o.QueryStep) + 1
	h.Start = h.stepEnd(-1)
	h.End = o.Now.UTC().Truncate(time.Second)
	h.Namespaces = o.Namespaces
	queries := h.queries(o.Selector)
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
		from = to
		if o.OnProgress != nil {
			o.OnProgress(100 * to / h.stepCount)
		}
	}
	scraped := make(stepSet, h.stepCount)
	for _, p := range h.proxies {
		scraped.add(p.scraped)
	}
	for _, c := range h.calls {
		scraped.add(c.present)
	}
	h.PeriodsWithoutMetrics = h.gaps(scraped, 0)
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
		results[i] = result
		warnings = append(warnings, more...)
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

// gaps returns the time periods in which Prometheus has no
// sample.
//
// The observed time range is divided into equal intervals, the steps of a range
// query. scraped[i] is true if interval i has a sample. Intervals before the
// index from are ignored. So is the last interval, which has only just begun.
func (h *CallHistory) gaps(scraped stepSet, from int) (gaps []traffic.TimeRange) {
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
