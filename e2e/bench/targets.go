package bench

import (
	"fmt"
	"slices"
)

// Target is something that the waypoint has to reach.
type Target struct {
	What string // for people
	Rows []string
	// Unit says how figures are written; see Figure.
	Unit string
	// Limit is what is asked for. AtLeast: more is better; else less is.
	Limit   float64
	AtLeast bool
	// Ratio is what is judged where machines differ: a figure to Envoy's of the same run. Targets that are none (megabytes,
	// microseconds) hold on any machine that is not overloaded.
	Ratio bool
	// Unsteady targets are not judged in the short form: at 5,000 requests a second Envoy is now on this side of saturation and now
	// on that one, and its p99 is 1 ms or 160 ms from one round to the next.
	Unsteady bool

	figure    func(f figures) (float64, bool)
	reference func(f figures) (float64, bool) // Envoy's figure beside it; nil: the target is a ratio, or there is none
}

// Units of targets.
const (
	UnitRatio  = "×"
	UnitMicros = "µs"
	UnitMillis = "ms"
	UnitBytes  = "MB"
	UnitMebi   = "MiB"
	UnitPerReq = "per request"
)

// Slack is how much worse than its target a figure may be in a short run, on whatever machine.
const Slack = 1.0 / 3

// Targets returns them all, in the order of the table.
func Targets() []Target {
	return []Target{
		cpuRatio("CPU per request, 396 concurrent requests", "4x99", 1.0/10),
		cpuRatio("CPU per request, 100 concurrent requests", "2x50", 1.0/8),
		{
			What: "Extra CPU per request with 10,000 policies instead of 1", Rows: []string{"policies-1", "policies-10000"}, Unit: UnitMicros, Limit: 1,
			figure: more("policies-10000", "policies-1", Ours), reference: more("policies-10000", "policies-1", Theirs),
		},
		cpuRatio("CPU per request, 5,000 requests/s", "open-5000", 2.0/5),
		{
			What: "P99 latency at 5,000 requests/s on one core", Rows: []string{"open-5000"}, Unit: UnitRatio, Limit: 1.0 / 5, Ratio: true, Unsteady: true,
			figure: func(f figures) (float64, bool) { s := f("open-5000", Ours); return s.P99, s.P99 > 0 },
		},
		{
			What: "CPU with metrics, access logs and 1% tracing, relative to no telemetry", Rows: []string{RowSilent, RowTold}, Unit: UnitRatio,
			Limit: 1.25, Ratio: true, figure: told2silent(Ours), reference: told2silent(Theirs),
		},
		cpuRatio("CPU per unary gRPC call", "grpc", 1.0/6),
		cpuRatio("CPU per request, each with a new tunnel", "churn", 1.0/6),
		cpuRatio("CPU per request with a repeated RS256 token", RowTokens, 1.0/5),
		{
			What: "Throughput per core with 1 MiB bodies", Rows: []string{"bodies-1MiB"}, Unit: UnitRatio, Limit: 1.3, AtLeast: true, Ratio: true,
			figure: func(f figures) (float64, bool) { s := f("bodies-1MiB", Ours); return ratio(1, s.CPU), s.CPU > 0 },
		},
		{
			What: "Speedup from 1 to 2 cores, with one HBONE connection and expensive policies", Rows: []string{RowScaling}, Unit: UnitRatio,
			Limit: 1.7, AtLeast: true, Ratio: true, figure: scaling(Ours), reference: scaling(Theirs),
		},
		{
			What: "P99 latency with ten stalled downloads on the connection, relative to none", Rows: []string{RowAlone, RowStalled},
			Unit: UnitRatio, Limit: 2, Ratio: true, figure: stalled2alone(Ours), reference: stalled2alone(Theirs),
		},
		distance("Time to upload 50 MB over a 20 ms round trip, relative to no waypoint", RowFarUp),
		distance("Time to download 50 MB over a 20 ms round trip, relative to no waypoint", RowFarDown),
		memory("Resident memory when idle", RowNothing, 30e6, UnitBytes, func(s *Sample) int64 { return s.Memory.Resident }),
		memory("Anonymous memory when idle", RowNothing, 15<<20, UnitMebi, func(s *Sample) int64 { return s.Memory.Anonymous }),
		memory("Resident memory with 9,900 idle tunnels", RowIdle, 100e6, UnitBytes, func(s *Sample) int64 { return s.Memory.Resident }),
		memory("Peak memory with eight 150 MB downloads", "downloads", 100e6, UnitBytes, func(s *Sample) int64 { return s.Memory.Peak }),
		memory("Peak memory with eight slow 150 MB downloads", "downloads-slow", 100e6, UnitBytes, func(s *Sample) int64 { return s.Memory.Peak }),
		{
			What: "Startup time with 10,000 services", Rows: []string{RowServices}, Unit: UnitRatio, Limit: 1.0 / 5, Ratio: true,
			figure: func(f figures) (float64, bool) {
				a, b := f(RowServices, Ours), f(RowServices, Theirs)
				v := paired(a.samples, b.samples, func(a, b *Sample) float64 { return ratio(a.ReadySeconds, b.ReadySeconds) })
				return v, v > 0
			},
		},
		{
			What: "Resident memory with 10,000 services", Rows: []string{RowServices}, Unit: UnitRatio, Limit: 1.0 / 4, Ratio: true,
			figure: func(f figures) (float64, bool) { s := f(RowServices, Ours); return s.Memory, s.Memory > 0 },
		},
		{
			What: "Time to apply an endpoint change with 10,000 services", Rows: []string{RowServices}, Unit: UnitMillis, Limit: 5,
			figure: func(f figures) (float64, bool) {
				m := f(RowServices, Ours).Median.EndpointMillis
				return m, m > 0
			},
		},
		{
			What: "Time to add a service to 10,000 services", Rows: []string{RowServices}, Unit: UnitMillis, Limit: 100,
			figure: func(f figures) (float64, bool) {
				m := f(RowServices, Ours).Median.ServiceMillis
				return m, m > 0
			},
		},
		{
			What: "Allocations per HTTP/1.1 request", Rows: []string{RowBusy}, Unit: UnitPerReq, Limit: 2,
			figure: func(f figures) (float64, bool) {
				s := f(RowBusy, Ours)
				return s.Median.AllocsPerReq, s.Median.CPUMicrosPerReq > 0 && s.Median.AllocsPerReq > 0
			},
		},
	}
}

// Subjects that targets are about.
const (
	Ours   = "waypoint"
	Theirs = "envoy"
)

// figures returns the summary of a row of a subject; a zero one if it was not measured.
type figures func(row, subject string) Summary

func cpuRatio(what, row string, limit float64) Target {
	return Target{What: what, Rows: []string{row}, Unit: UnitRatio, Limit: limit, Ratio: true, figure: func(f figures) (float64, bool) {
		s := f(row, Ours)
		return s.CPU, s.CPU > 0
	}}
}

func memory(what, row string, limit float64, unit string, of func(*Sample) int64) Target {
	get := func(subject string) func(figures) (float64, bool) {
		return func(f figures) (float64, bool) {
			s := f(row, subject)
			n := of(&s.Median)
			return float64(n), n > 0
		}
	}
	return Target{What: what, Rows: []string{row}, Unit: unit, Limit: limit, figure: get(Ours), reference: get(Theirs)}
}

func more(row, than, subject string) func(figures) (float64, bool) {
	return func(f figures) (float64, bool) {
		a, b := f(row, subject), f(than, subject)
		return paired(a.samples, b.samples, func(a, b *Sample) float64 { return a.CPUMicrosPerReq - b.CPUMicrosPerReq }), a.Rounds > 0 && b.Rounds > 0
	}
}

// told2silent is what saying all costs. A stock Envoy has no Istio metrics: its figure is that of log and tracing alone.
func told2silent(subject string) func(figures) (float64, bool) {
	return func(f figures) (float64, bool) {
		a, b := f(RowTold, subject), f(RowSilent, subject)
		v := paired(a.samples, b.samples, func(a, b *Sample) float64 { return ratio(a.CPUMicrosPerReq, b.CPUMicrosPerReq) })
		return v, v > 0
	}
}

func stalled2alone(subject string) func(figures) (float64, bool) {
	return func(f figures) (float64, bool) {
		v := paired(f(RowStalled, subject).samples, f(RowAlone, subject).samples, func(a, b *Sample) float64 { return ratio(a.P99Micros, b.P99Micros) })
		return v, v > 0
	}
}

// distance is how much longer a body takes than without a proxy. The limit leaves room for windows that grow twice, on each side of the proxy.
func distance(what, row string) Target {
	get := func(subject string) func(figures) (float64, bool) {
		return func(f figures) (float64, bool) {
			own := f(row, subject).samples
			v := paired(own, own, func(a, _ *Sample) float64 { return ratio(a.FarSeconds, a.DirectSeconds) })
			return v, v > 0
		}
	}
	return Target{What: what, Rows: []string{row}, Unit: UnitRatio, Limit: 1.5, Ratio: true, figure: get(Ours), reference: get(Theirs)}
}

func scaling(subject string) func(figures) (float64, bool) {
	return func(f figures) (float64, bool) {
		v := f(RowScaling, subject).Median.Scaling
		return v, v > 0
	}
}

// Outcome is a target with what was measured.
type Outcome struct {
	Target
	Measured     bool
	Value        float64
	Reference    float64 // 0: none
	Met, Slacked bool    // Slacked: not met, but by no more than Slack
}

// Outcomes judges the targets. One whose rows were not measured is not met, and says so by Measured.
func (r *Report) Outcomes(targets []Target) []Outcome {
	find := func(row, subject string) Summary {
		i := slices.IndexFunc(r.Summary, func(s Summary) bool { return s.Row == row && s.Subject == subject })
		if i < 0 {
			return Summary{}
		}
		return r.Summary[i]
	}
	var out []Outcome
	for _, t := range targets {
		o := Outcome{Target: t}
		o.Value, o.Measured = t.figure(find)
		if t.reference != nil {
			o.Reference, _ = t.reference(find) // 0 if it was not measured
		}
		if o.Measured {
			bound := t.Limit * (1 + Slack)
			o.Met, o.Slacked = o.Value <= t.Limit, o.Value <= bound
			if t.AtLeast {
				bound = t.Limit / (1 + Slack)
				o.Met, o.Slacked = o.Value >= t.Limit, o.Value >= bound
			}
		}
		out = append(out, o)
	}
	return out
}

// Check returns in sentences what is not reached, a figure that is missing included. With slack, figures may be worse by a third, and
// unsteady ones do not count.
// Only targets all of whose rows are among rows count.
func (r *Report) Check(rows []Row, slack bool) []string {
	bad := r.checkGrowth()
	for _, o := range r.missed(rows, slack) {
		if o.Measured {
			bad = append(bad, fmt.Sprintf("%s: %s; asked for is %s", o.What, o.Figure(o.Value), o.Asked()))
		} else {
			bad = append(bad, fmt.Sprintf("%s: not measured (rows %v)", o.What, o.Rows))
		}
	}
	return bad
}

// Missed returns those of the rows that belong to targets which are not reached.
func (r *Report) Missed(rows []Row, slack bool) []Row {
	missed := r.missed(rows, slack)
	return slices.DeleteFunc(slices.Clone(rows), func(row Row) bool {
		return !slices.ContainsFunc(missed, func(o Outcome) bool { return slices.Contains(o.Rows, row.Name) })
	})
}

func (r *Report) missed(rows []Row, slack bool) []Outcome {
	var out []Outcome
	for _, o := range r.Outcomes(Targets()) {
		asked := !slices.ContainsFunc(o.Rows, func(name string) bool {
			return !slices.ContainsFunc(rows, func(r Row) bool { return r.Name == name })
		})
		if asked && !o.Met && (!slack || !o.Slacked && !o.Unsteady) {
			out = append(out, o)
		}
	}
	return out
}

// Asked is the limit in words.
func (t Target) Asked() string {
	if t.AtLeast {
		return "≥ " + t.Figure(t.Limit)
	}
	return "≤ " + t.Figure(t.Limit)
}

// Figure writes a figure of the target's unit.
func (t Target) Figure(v float64) string {
	switch t.Unit {
	case UnitRatio:
		return fmt.Sprintf("%.3f", v)
	case UnitBytes:
		return fmt.Sprintf("%.1f MB", v/1e6)
	case UnitMebi:
		return fmt.Sprintf("%.1f MiB", v/(1<<20))
	case UnitMicros, UnitMillis:
		return fmt.Sprintf("%.2f %s", v, t.Unit)
	}
	return fmt.Sprintf("%.2f", v)
}
