package bench

import (
	"reflect"
	"slices"
	"time"
)

// Report is all that a run has to say; it is what is kept as JSON.
type Report struct {
	Machine   Machine   `json:"machine"`
	Subjects  []string  `json:"subjects"`
	Reference string    `json:"reference"` // the subject that ratios are to
	Samples   []*Sample `json:"samples"`
	Summary   []Summary `json:"summary"`
	Growth    []Growth  `json:"growth,omitempty"`
	// LeftOut are the rows that were asked for and could not be measured, with the reason.
	Skipped []*SkipError `json:"left_out,omitempty"`
}

// Summary is one row of one subject: the medians of its rounds, and of the ratios to the reference. A ratio is of two measurements
// of one round, that is taken one after the other: a machine whose speed changes from minute to minute changes both.
type Summary struct {
	Row         string  `json:"row"`
	Subject     string  `json:"subject"`
	Rounds      int     `json:"rounds"`
	Median      Sample  `json:"median"`
	CPURatio    float64 `json:"cpu_ratio,omitempty"` // below 1: costs less than the reference
	RateRatio   float64 `json:"rate_ratio,omitempty"`
	P99Ratio    float64 `json:"p99_ratio,omitempty"`
	MemoryRatio float64 `json:"memory_ratio,omitempty"` // of the resident memory, or of its peak in downloads

	samples []*Sample
}

// Rounds is how often a row of a subject has been measured.
func (r *Report) Rounds(row, subject string) int {
	n := 0
	for _, s := range r.Samples {
		if s.Row == row && s.Subject == subject {
			n++
		}
	}
	return n
}

// Summarise fills Summary from Samples.
func (r *Report) Summarize() {
	r.Summary = nil
	type key struct{ row, subject string }
	groups := map[key][]*Sample{}
	var order []key
	for _, s := range r.Samples {
		k := key{s.Row, s.Subject}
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
		s := Summary{Row: k.row, Subject: k.subject, Rounds: len(groups[k]), Median: m, samples: groups[k]}
		if k.subject != r.Reference {
			own, ref := groups[k], groups[key{k.row, r.Reference}]
			of := func(f func(*Sample) float64) float64 {
				return pairedMedian(own, ref, func(a, b *Sample) float64 { return ratio(f(a), f(b)) })
			}
			s.CPURatio = of(func(s *Sample) float64 { return s.CPUMicrosPerReq })
			s.RateRatio = of(func(s *Sample) float64 { return s.RequestsPerSec })
			s.P99Ratio = of(func(s *Sample) float64 { return s.P99Micros })
			s.MemoryRatio = of(func(s *Sample) float64 { return float64(reportedMemory(s)) })
		}
		r.Summary = append(r.Summary, s)
	}
}

// paired is the median over the rounds of what f makes of two measurements of one round; 0 if there is no such round.
func pairedMedian(a, b []*Sample, f func(a, b *Sample) float64) float64 {
	var all []float64
	for i := range min(len(a), len(b)) {
		all = append(all, f(a[i], b[i]))
	}
	if len(all) == 0 {
		return 0
	}
	return sortedMedian(all)
}

func ratio(a, b float64) float64 {
	if b == 0 {
		return 0
	}
	return a / b
}

// memoryFigure is the peak where bodies were moved, since what counts there is what happened meanwhile.
func reportedMemory(s *Sample) int64 {
	if s.GigabitsPerSecond > 0 {
		return s.Memory.Peak
	}
	return s.Memory.Resident
}

// medianOf takes the median of each figure by itself. Which figures there are, the type knows: one that is added to Sample is not
// forgotten here.
func medianSample(g []*Sample) Sample {
	m := Sample{Row: g[0].Row, Subject: g[0].Subject, StartTime: g[0].StartTime}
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
		default: // names
		}
	}
}

// median of an even number is the mean of the two in the middle.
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
