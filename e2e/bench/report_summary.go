package bench

import (
	"cmp"
	"reflect"
	"slices"
	"time"
)

// These are the names of the proxies that the benchmarks can measure.
const (
	ProxyWaypoint = "waypoint"
	ProxyEnvoy    = "envoy"
	ProxyHAProxy  = "haproxy"
	ProxyNetHTTP  = "nethttp"
	// ProxyBaseline is a second build of gowaypoint.
	ProxyBaseline = "baseline"
)

// A Report holds all results of one run of the proxy benchmarks. It is saved as
// JSON, from which the Markdown report can be regenerated.
type Report struct {
	Machine Machine `json:"machine"`
	// Command is the command that reproduces the report.
	Command string `json:"command,omitempty"`
	// MeasureSeconds and WarmupSeconds are the durations that the [Lab] used.
	MeasureSeconds float64 `json:"measure_seconds,omitempty"`
	WarmupSeconds  float64 `json:"warmup_seconds,omitempty"`
	// TailRequests is the minimum number of requests per measurement of tail latency.
	TailRequests int `json:"tail_requests,omitempty"`
	// IdleSeconds is how long the aged scenarios ran.
	IdleSeconds float64 `json:"idle_seconds,omitempty"`
	// LongSeconds and LongWarmupSeconds apply to open loops and the mesh workload.
	LongSeconds       float64  `json:"long_seconds,omitempty"`
	LongWarmupSeconds float64  `json:"long_warmup_seconds,omitempty"`
	ProxyNames        []string `json:"subjects"`
	// ReferenceProxy is the proxy that the ratios in Summary refer to.
	ReferenceProxy     string              `json:"reference"`
	Samples            []*Sample           `json:"samples"`
	Summary            []Summary           `json:"summary"`
	ScalabilityResults []ScalabilityResult `json:"growth,omitempty"`
	// SkippedScenarios lists the requested scenarios that could not be
	// measured, each with its reason.
	SkippedScenarios []*SkipError `json:"left_out,omitempty"`
	// LaterCommits has the commit of each scenario that was measured again on another
	// commit than that of Machine.
	LaterCommits map[string]string `json:"later_commits,omitempty"`
}

// A Summary holds the results of one benchmark scenario for one proxy. It
// contains the medians over all rounds, and their ratios to the medians of the
// reference proxy. A ratio is zero if it does not apply.
type Summary struct {
	Scenario     string `json:"row"`
	ProxyName    string `json:"subject"`
	RoundCount   int    `json:"rounds"`
	MedianSample Sample `json:"median"`

	CPURatioToReference float64 `json:"cpu_ratio,omitempty"`
	RequestRateRatio    float64 `json:"rate_ratio,omitempty"`
	// P99LatencyRatio is set only for an open loop that both proxies sustain.
	P99LatencyRatio float64 `json:"p99_ratio,omitempty"`
	// MemoryRatioToReference compares the working set, or its peak under load.
	MemoryRatioToReference float64 `json:"memory_ratio,omitempty"`
	// CPURatioToHAProxy is the CPU time relative to that of the HAProxy relay.
	CPURatioToHAProxy float64 `json:"cpu_ratio_to_floor,omitempty"`
}

// IsEmpty reports whether r has no results.
func (r *Report) IsEmpty() bool { return len(r.Samples) == 0 && len(r.ScalabilityResults) == 0 }

// AddSample adds s as the next round of its scenario and proxy.
func (r *Report) AddSample(s *Sample) {
	s.Round = r.RoundCount(s.Scenario, s.ProxyName) + 1
	r.Samples = append(r.Samples, s)
}

// Merge adds the samples of a later run to r as further rounds. The later run's
// machine description and settings replace those of r, and so do its growth
// results if it has any.
//
// If the later run measured another commit, r keeps its description, and the scenarios
// of that run replace those of r for all proxies. No median then mixes two builds, and no
// ratio two runs.
func (r *Report) Merge(later *Report) {
	commit := later.Machine.Commit
	isWaypoint := func(s *Sample) bool { return s.ProxyName == ProxyWaypoint }
	measuresBuild := commit != "" || slices.ContainsFunc(later.Samples, isWaypoint)
	if r.IsEmpty() || commit == r.Machine.Commit {
		r.takeSettings(later)
	}
	var order []string // the tables follow the order of the samples
	for _, s := range slices.Concat(r.Samples, later.Samples) {
		if !slices.Contains(order, s.Scenario) {
			order = append(order, s.Scenario)
		}
	}
	for _, s := range later.Samples {
		if measuresBuild && r.setCommit(s.Scenario, later.commitOf(s.Scenario)) {
			r.Samples = slices.DeleteFunc(r.Samples, func(old *Sample) bool { return old.Scenario == s.Scenario })
		}
		r.AddSample(s)
	}
	slices.SortStableFunc(r.Samples, func(a, b *Sample) int {
		return slices.Index(order, a.Scenario) - slices.Index(order, b.Scenario)
	})
	for _, e := range later.SkippedScenarios {
		r.RecordSkip(e)
	}
	if len(later.ScalabilityResults) > 0 {
		r.ScalabilityResults = later.ScalabilityResults
		r.setCommit("growth", later.commitOf("growth"))
	}
}

func (r *Report) takeSettings(later *Report) {
	haproxyVersion := cmp.Or(later.Machine.HAProxyVersion, r.Machine.HAProxyVersion)
	r.Machine = later.Machine
	r.Machine.HAProxyVersion = haproxyVersion
	r.Command = later.Command
	r.MeasureSeconds = later.MeasureSeconds
	r.WarmupSeconds = later.WarmupSeconds
	r.LongSeconds = later.LongSeconds
	r.LongWarmupSeconds = later.LongWarmupSeconds
	r.IdleSeconds = later.IdleSeconds
	r.TailRequests = later.TailRequests
	r.ProxyNames = later.ProxyNames
	r.ReferenceProxy = later.ReferenceProxy
}

// commitOf returns the commit on which a scenario was measured, or "" if that is unknown.
func (r *Report) commitOf(scenario string) string {
	if commit, ok := r.LaterCommits[scenario]; ok {
		return commit
	}
	return r.Machine.Commit
}

// setCommit records the commit of a scenario, and reports whether it has changed.
func (r *Report) setCommit(scenario, commit string) bool {
	if r.commitOf(scenario) == commit {
		return false
	}
	if r.LaterCommits == nil {
		r.LaterCommits = map[string]string{}
	}
	r.LaterCommits[scenario] = commit
	return true
}

// RoundCount returns how many times the named benchmark scenario has been
// measured with the named proxy.
func (r *Report) RoundCount(scenarioName, proxyName string) int {
	return len(r.samplesOf(scenarioName, proxyName))
}

// samplesOf returns the samples of one scenario and proxy, one for each round.
func (r *Report) samplesOf(scenarioName, proxyName string) []*Sample {
	var samples []*Sample
	for _, s := range r.Samples {
		if s.Scenario == scenarioName && s.ProxyName == proxyName {
			samples = append(samples, s)
		}
	}
	return samples
}

// Summarize computes r.Summary from r.Samples.
func (r *Report) Summarize() {
	r.Summary = nil
	for _, first := range r.Samples {
		scenario := first.Scenario
		proxy := first.ProxyName
		reference := r.ReferenceProxy
		samples := r.samplesOf(scenario, proxy)
		if first != samples[0] {
			continue
		}
		s := Summary{
			Scenario:     scenario,
			ProxyName:    proxy,
			RoundCount:   len(samples),
			MedianSample: medianSample(samples),
		}
		if proxy != reference {
			s.CPURatioToReference = r.metricRatio(scenario, proxy, reference, cpuMicros)
			s.RequestRateRatio = r.metricRatio(scenario, proxy, reference, requestsPerSecond)
			s.MemoryRatioToReference = r.metricRatio(scenario, proxy, reference, memoryMB)
			if first.OfferedRate > 0 && !r.wasProxyOverloaded(scenario, proxy) &&
				!r.wasProxyOverloaded(scenario, reference) {
				s.P99LatencyRatio = r.metricRatio(scenario, proxy, reference, p99Millis)
			}
		}
		if proxy != ProxyHAProxy {
			s.CPURatioToHAProxy = r.metricRatio(scenario, proxy, ProxyHAProxy, cpuMicros)
		}
		r.Summary = append(r.Summary, s)
	}
}

// median returns the median of m over the rounds of one scenario and proxy, or
// 0 if there are none.
func (r *Report) median(scenarioName, proxyName string, m metric) float64 {
	samples := r.samplesOf(scenarioName, proxyName)
	if len(samples) == 0 {
		return 0
	}
	values := make([]float64, len(samples))
	for i, s := range samples {
		values[i] = m(s)
	}
	return sortedMedian(values)
}

// metricRatio returns the named proxy's median of m divided by that of
// otherProxy, or 0 if either was not measured.
func (r *Report) metricRatio(scenarioName, proxyName, otherProxy string, m metric) float64 {
	return ratio(r.median(scenarioName, proxyName, m), r.median(scenarioName, otherProxy, m))
}

// wasProxyOverloaded applies [Sample.IsProxyOverloaded] to the medians of one
// scenario and proxy.
func (r *Report) wasProxyOverloaded(scenarioName, proxyName string) bool {
	samples := r.samplesOf(scenarioName, proxyName)
	if len(samples) == 0 {
		return false
	}
	m := medianSample(samples)
	return m.IsProxyOverloaded()
}

// ratio returns a divided by b, or 0 if b is 0.
func ratio(a, b float64) float64 {
	if b == 0 {
		return 0
	}
	return a / b
}

// medianSample returns a sample in which each numeric field is the median of
// that field in samples. It uses reflection, so a field added to Sample is
// included automatically.
func medianSample(samples []*Sample) Sample {
	m := Sample{Scenario: samples[0].Scenario, ProxyName: samples[0].ProxyName, StartTime: samples[0].StartTime}
	values := make([]reflect.Value, len(samples))
	for i, s := range samples {
		values[i] = reflect.ValueOf(s).Elem()
	}
	setFieldMedians(reflect.ValueOf(&m).Elem(), values)
	m.Round = 0
	return m
}

// setFieldMedians sets each numeric field of the struct out to the median of
// that field in the structs in from.
func setFieldMedians(out reflect.Value, from []reflect.Value) {
	fields := func(i int) []reflect.Value {
		f := make([]reflect.Value, len(from))
		for k, v := range from {
			f[k] = v.Field(i)
		}
		return f
	}
	for i := range out.NumField() {
		switch f := out.Field(i); f.Kind() {
		case reflect.Float64:
			f.SetFloat(median(fields(i), reflect.Value.Float))
		case reflect.Int, reflect.Int64:
			f.SetInt(median(fields(i), reflect.Value.Int))
		case reflect.Uint64:
			f.SetUint(median(fields(i), reflect.Value.Uint))
		case reflect.Struct:
			if f.Type() != reflect.TypeFor[time.Time]() {
				setFieldMedians(f, fields(i))
			}
		default: // strings have no median
		}
	}
}

// median returns the median of f applied to each element of g. For an even
// number of elements, it is the mean of the two middle values.
func median[T float64 | int64 | uint64](g []reflect.Value, f func(reflect.Value) T) T {
	all := make([]T, len(g))
	for i, v := range g {
		all[i] = f(v)
	}
	return sortedMedian(all)
}

// sortedMedian sorts all, which must not be empty, and returns its median.
func sortedMedian[T float64 | int64 | uint64](all []T) T {
	slices.Sort(all)
	n := len(all)
	if n%2 == 1 {
		return all[n/2]
	}
	return (all[n/2-1] + all[n/2]) / 2
}
