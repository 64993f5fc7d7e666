package bench

import (
	"cmp"
	"reflect"
	"slices"
	"time"
)

// A Report holds all results of one run of the proxy benchmarks. It is saved as
// JSON.
type Report struct {
	Machine        Machine       `json:"machine"`
	ProxyNames     []string      `json:"subjects"`
	ReferenceProxy string        `json:"reference"` // the subject that ratios refer to
	Samples        []*Sample     `json:"samples"`
	Summary        []Summary     `json:"summary"`
	CostScaling    []CostScaling `json:"growth,omitempty"`
	// SkippedScenarios lists the requested rows that could not be measured,
	// each with its reason.
	SkippedScenarios []*SkipError `json:"left_out,omitempty"`
}

// A Summary holds the results of one benchmark scenario for one proxy. It
// contains the medians over all rounds, and the medians of the per-round ratios
// to the reference proxy. Each ratio compares two consecutive measurements from
// the same round, so a machine whose speed changes from minute to minute
// affects both alike.
type Summary struct {
	Scenario     string `json:"row"`
	ProxyName    string `json:"subject"`
	RoundCount   int    `json:"rounds"`
	MedianSample Sample `json:"median"`
	// Below 1 is cheaper than the reference.
	CPURatioToReference float64 `json:"cpu_ratio,omitempty"`
	RequestRateRatio    float64 `json:"rate_ratio,omitempty"`
	P99LatencyRatio     float64 `json:"p99_ratio,omitempty"`
	// Resident memory, or peak for downloads.
	MemoryRatioToReference float64 `json:"memory_ratio,omitempty"`
	// CPURatioToFloor is the CPU time relative to that of the HAProxy relay.
	CPURatioToFloor float64 `json:"cpu_ratio_to_floor,omitempty"`

	samples []*Sample
}

// RoundCount returns how many times the named benchmark scenario has been
// measured with the named proxy.
func (r *Report) RoundCount(scenarioName, proxyName string) int {
	n := 0
	for _, s := range r.Samples {
		if s.Scenario == scenarioName && s.ProxyName == proxyName {
			n++
		}
	}
	return n
}

// Summarize computes r.Summary from r.Samples.
func (r *Report) Summarize() {
	r.Summary = nil
	type key struct{ scenarioName, proxyName string }
	groups := map[key][]*Sample{}
	var order []key
	for _, s := range r.Samples {
		k := key{s.Scenario, s.ProxyName}
		if groups[k] == nil {
			order = append(order, k)
		}
		groups[k] = append(groups[k], s)
	}
	medians := map[key]Sample{}
	for k, g := range groups {
		medians[k] = medianSample(g)
	}
	for _, k := range order {
		m := medians[k]
		s := Summary{
			Scenario: k.scenarioName, ProxyName: k.proxyName, RoundCount: len(groups[k]), MedianSample: m,
			samples: groups[k],
		}
		if k.proxyName != r.ReferenceProxy {
			own, ref := groups[k], groups[key{k.scenarioName, r.ReferenceProxy}]
			of := func(f func(*Sample) float64) float64 {
				return medianOfPairedRounds(own, ref, func(a, b *Sample) float64 { return ratio(f(a), f(b)) })
			}
			s.CPURatioToReference = of(cpuCost)
			s.RequestRateRatio = of(func(s *Sample) float64 { return s.RequestsPerSec })
			s.P99LatencyRatio = of(func(s *Sample) float64 { return s.P99Micros })
			s.MemoryRatioToReference = of(func(s *Sample) float64 { return float64(reportedMemoryBytes(s)) })
		}
		if k.proxyName != ProxyHAProxy {
			s.CPURatioToFloor = medianOfPairedRounds(groups[k], groups[key{k.scenarioName, ProxyHAProxy}],
				func(a, b *Sample) float64 { return ratio(cpuCost(a), cpuCost(b)) })
		}
		r.Summary = append(r.Summary, s)
	}
}

// medianOfPairedRounds applies f to the samples of a and b from each round and
// returns the median of the results. It returns 0 if no round has both samples.
func medianOfPairedRounds(a, b []*Sample, f func(a, b *Sample) float64) float64 {
	var all []float64
	for i := range min(len(a), len(b)) {
		all = append(all, f(a[i], b[i]))
	}
	if len(all) == 0 {
		return 0
	}
	return sortedMedian(all)
}

// cpuCost returns the sample's CPU time in microseconds: per request, or per
// second if the proxy was idle.
func cpuCost(s *Sample) float64 { return cmp.Or(s.CPUMicrosPerReq, s.IdleCPUMicrosPerSec) }

func ratio(a, b float64) float64 {
	if b == 0 {
		return 0
	}
	return a / b
}

// reportedMemoryBytes returns the proxy's memory usage to report for the sample
// s, in bytes. For a scenario that transfers bodies it is the peak usage,
// because usage during the transfer matters there. Otherwise it is the resident
// memory.
func reportedMemoryBytes(s *Sample) int64 {
	if s.GigabitsPerSecond > 0 {
		return s.Memory.PeakResidentBytes
	}
	return s.Memory.ResidentBytes
}

// medianSample returns a sample in which each numeric field is the median of
// that field in g. It uses reflection, so a field added to Sample is included
// automatically.
func medianSample(g []*Sample) Sample {
	m := Sample{Scenario: g[0].Scenario, ProxyName: g[0].ProxyName, StartTime: g[0].StartTime}
	values := make([]reflect.Value, len(g))
	for i, s := range g {
		values[i] = reflect.ValueOf(s).Elem()
	}
	setFieldMedians(reflect.ValueOf(&m).Elem(), values)
	m.Round = 0
	return m
}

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

func sortedMedian[T float64 | int64 | uint64](all []T) T {
	slices.Sort(all)
	n := len(all)
	if n%2 == 1 {
		return all[n/2]
	}
	return (all[n/2-1] + all[n/2]) / 2
}
