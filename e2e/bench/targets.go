package bench

import (
	"fmt"
	"slices"
)

// Target is something that the waypoint has to reach.
type Target struct {
	Description string // for people
	Rows        []string
	// Unit says how figures are written; see Figure.
	Unit string
	// Limit is what is asked for. AtLeast: more is better; else less is.
	Limit          float64
	HigherIsBetter bool
	// Ratio is what is judged where machines differ: a figure to Envoy's of the same run. Targets that are none (megabytes,
	// microseconds) hold on any machine that is not overloaded.
	IsRatio bool
	// Unsteady targets are not judged in the short form: at 5,000 requests a second Envoy is now on this side of saturation and now
	// on that one, and its p99 is 1 ms or 160 ms from one round to the next.
	Noisy bool

	measuredValue  func(f summaryLookup) (float64, bool)
	referenceValue func(f summaryLookup) (float64, bool) // Envoy's figure beside it; nil: the target is a ratio, or there is none
}

// Units of targets.
const (
	UnitRatio     = "×"
	UnitMicros    = "µs"
	UnitMillis    = "ms"
	UnitMegabytes = "MB"
	UnitMebibytes = "MiB"
	UnitPerReq    = "per request"
)

// Slack is how much worse than its target a figure may be in a short run, on whatever machine.
const SlackFraction = 1.0 / 3

// Targets returns them all, in the order of the table.
func Targets() []Target {
	return []Target{
		cpuRatioTarget("CPU per request, 396 concurrent requests", "4x99", 1.0/10),
		cpuRatioTarget("CPU per request, 100 concurrent requests", "2x50", 1.0/8),
		{
			Description: "Extra CPU per request with 10,000 policies instead of 1",
			Rows:        []string{"policies-1", "policies-10000"}, Unit: UnitMicros, Limit: 1,
			measuredValue:  extraCPU("policies-10000", "policies-1", SubjectWaypoint),
			referenceValue: extraCPU("policies-10000", "policies-1", SubjectEnvoy),
		},
		cpuRatioTarget("CPU per request, 5,000 requests/s", "open-5000", 2.0/5),
		{
			Description: "P99 latency at 5,000 requests/s on one core", Rows: []string{"open-5000"}, Unit: UnitRatio,
			Limit: 1.0 / 5, IsRatio: true, Noisy: true,
			measuredValue: func(f summaryLookup) (float64, bool) {
				s := f("open-5000", SubjectWaypoint)
				return s.P99Ratio, s.P99Ratio > 0
			},
		},
		{
			Description: "CPU with metrics, access logs and 1% tracing, relative to no telemetry",
			Rows:        []string{RowTelemetryOff, RowTelemetryOn}, Unit: UnitRatio,
			Limit: 1.25, IsRatio: true, measuredValue: telemetryOverhead(SubjectWaypoint),
			referenceValue: telemetryOverhead(SubjectEnvoy),
		},
		cpuRatioTarget("CPU per unary gRPC call", "grpc", 1.0/6),
		cpuRatioTarget("CPU per request, each with a new tunnel", "churn", 1.0/6),
		cpuRatioTarget("CPU per request with a repeated RS256 token", RowJWT, 1.0/5),
		{
			Description: "Throughput per core with 1 MiB bodies", Rows: []string{"bodies-1MiB"}, Unit: UnitRatio,
			Limit: 1.3, HigherIsBetter: true, IsRatio: true,
			measuredValue: func(f summaryLookup) (float64, bool) {
				s := f("bodies-1MiB", SubjectWaypoint)
				return ratio(1, s.CPURatio), s.CPURatio > 0
			},
		},
		{
			Description: "Speedup from 1 to 2 cores, with one HBONE connection and expensive policies",
			Rows:        []string{RowScaling}, Unit: UnitRatio,
			Limit: 1.7, HigherIsBetter: true, IsRatio: true, measuredValue: twoCoreSpeedup(SubjectWaypoint),
			referenceValue: twoCoreSpeedup(SubjectEnvoy),
		},
		{
			Description: "P99 latency with ten stalled downloads on the connection, relative to none",
			Rows:        []string{RowSmallRequests, RowStalledDownloads},
			Unit:        UnitRatio, Limit: 2, IsRatio: true, measuredValue: stalledLatencyRatio(SubjectWaypoint),
			referenceValue: stalledLatencyRatio(SubjectEnvoy),
		},
		highLatencyTarget("Time to upload 50 MB over a 20 ms round trip, relative to no waypoint", RowDistantUpload),
		highLatencyTarget("Time to download 50 MB over a 20 ms round trip, relative to no waypoint",
			RowDistantDownload),
		memoryTarget("Resident memory when idle", RowNoTraffic, 30e6, UnitMegabytes,
			func(s *Sample) int64 { return s.Memory.Resident }),
		memoryTarget("Anonymous memory when idle", RowNoTraffic, 15<<20, UnitMebibytes,
			func(s *Sample) int64 { return s.Memory.Anonymous }),
		memoryTarget("Resident memory with 9,900 idle tunnels", RowIdleTunnels, 100e6, UnitMegabytes,
			func(s *Sample) int64 { return s.Memory.Resident }),
		memoryTarget("Peak memory with eight 150 MB downloads", "downloads", 100e6, UnitMegabytes,
			func(s *Sample) int64 { return s.Memory.Peak }),
		memoryTarget("Peak memory with eight slow 150 MB downloads", "downloads-slow", 100e6, UnitMegabytes,
			func(s *Sample) int64 { return s.Memory.Peak }),
		{
			Description: "Startup time with 10,000 services", Rows: []string{RowServices}, Unit: UnitRatio,
			Limit: 1.0 / 5, IsRatio: true,
			measuredValue: func(f summaryLookup) (float64, bool) {
				a, b := f(RowServices, SubjectWaypoint), f(RowServices, SubjectEnvoy)
				v := pairedMedian(a.samples, b.samples, func(a, b *Sample) float64 {
					return ratio(a.ReadySeconds, b.ReadySeconds)
				})
				return v, v > 0
			},
		},
		{
			Description: "Resident memory with 10,000 services", Rows: []string{RowServices}, Unit: UnitRatio,
			Limit: 1.0 / 4, IsRatio: true,
			measuredValue: func(f summaryLookup) (float64, bool) {
				s := f(RowServices, SubjectWaypoint)
				return s.MemoryRatio, s.MemoryRatio > 0
			},
		},
		{
			Description: "Time to apply an endpoint change with 10,000 services", Rows: []string{RowServices},
			Unit: UnitMillis, Limit: 5,
			measuredValue: func(f summaryLookup) (float64, bool) {
				m := f(RowServices, SubjectWaypoint).Median.EndpointChangeMillis
				return m, m > 0
			},
		},
		{
			Description: "Time to add a service to 10,000 services", Rows: []string{RowServices},
			Unit: UnitMillis, Limit: 100,
			measuredValue: func(f summaryLookup) (float64, bool) {
				m := f(RowServices, SubjectWaypoint).Median.ServiceAddMillis
				return m, m > 0
			},
		},
		{
			Description: "Allocations per HTTP/1.1 request", Rows: []string{RowBusy}, Unit: UnitPerReq, Limit: 2,
			measuredValue: func(f summaryLookup) (float64, bool) {
				s := f(RowBusy, SubjectWaypoint)
				return s.Median.AllocsPerReq, s.Median.CPUMicrosPerReq > 0 && s.Median.AllocsPerReq > 0
			},
		},
	}
}

// Subjects that targets are about.
const (
	SubjectWaypoint = "waypoint"
	SubjectEnvoy    = "envoy"
)

// figures returns the summary of a row of a subject; a zero one if it was not measured.
type summaryLookup func(row, subject string) Summary

func cpuRatioTarget(description, row string, limit float64) Target {
	return Target{Description: description, Rows: []string{row}, Unit: UnitRatio, Limit: limit, IsRatio: true,
		measuredValue: func(f summaryLookup) (float64, bool) {
			s := f(row, SubjectWaypoint)
			return s.CPURatio, s.CPURatio > 0
		}}
}

func memoryTarget(description, row string, limit float64, unit string, of func(*Sample) int64) Target {
	get := func(subject string) func(summaryLookup) (float64, bool) {
		return func(f summaryLookup) (float64, bool) {
			s := f(row, subject)
			n := of(&s.Median)
			return float64(n), n > 0
		}
	}
	return Target{
		Description: description, Rows: []string{row}, Unit: unit, Limit: limit, measuredValue: get(SubjectWaypoint),
		referenceValue: get(SubjectEnvoy),
	}
}

func extraCPU(row, than, subject string) func(summaryLookup) (float64, bool) {
	return func(f summaryLookup) (float64, bool) {
		a, b := f(row, subject), f(than, subject)
		return pairedMedian(a.samples, b.samples, func(a, b *Sample) float64 {
			return a.CPUMicrosPerReq - b.CPUMicrosPerReq
		}), a.Rounds > 0 && b.Rounds > 0
	}
}

// told2silent is what saying all costs. A stock Envoy has no Istio metrics: its figure is that of log and tracing alone.
func telemetryOverhead(subject string) func(summaryLookup) (float64, bool) {
	return func(f summaryLookup) (float64, bool) {
		a, b := f(RowTelemetryOn, subject), f(RowTelemetryOff, subject)
		v := pairedMedian(a.samples, b.samples, func(a, b *Sample) float64 {
			return ratio(a.CPUMicrosPerReq, b.CPUMicrosPerReq)
		})
		return v, v > 0
	}
}

func stalledLatencyRatio(subject string) func(summaryLookup) (float64, bool) {
	return func(f summaryLookup) (float64, bool) {
		v := pairedMedian(f(RowStalledDownloads, subject).samples, f(RowSmallRequests, subject).samples,
			func(a, b *Sample) float64 { return ratio(a.P99Micros, b.P99Micros) })
		return v, v > 0
	}
}

// distance is how much longer a body takes than without a proxy. The limit leaves room for windows that grow twice, on each side of the proxy.
func highLatencyTarget(description, row string) Target {
	get := func(subject string) func(summaryLookup) (float64, bool) {
		return func(f summaryLookup) (float64, bool) {
			own := f(row, subject).samples
			v := pairedMedian(own, own, func(a, _ *Sample) float64 {
				return ratio(a.TransferSeconds, a.DirectTransferSeconds)
			})
			return v, v > 0
		}
	}
	return Target{
		Description: description, Rows: []string{row}, Unit: UnitRatio, Limit: 1.5, IsRatio: true,
		measuredValue: get(SubjectWaypoint), referenceValue: get(SubjectEnvoy),
	}
}

func twoCoreSpeedup(subject string) func(summaryLookup) (float64, bool) {
	return func(f summaryLookup) (float64, bool) {
		v := f(RowScaling, subject).Median.TwoCoreSpeedup
		return v, v > 0
	}
}

// Outcome is a target with what was measured.
type Outcome struct {
	Target
	Measured         bool
	Value            float64
	Reference        float64 // 0: none
	Met, WithinSlack bool    // Slacked: not met, but by no more than Slack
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
		o.Value, o.Measured = t.measuredValue(find)
		if t.referenceValue != nil {
			o.Reference, _ = t.referenceValue(find) // 0 if it was not measured
		}
		if o.Measured {
			bound := t.Limit * (1 + SlackFraction)
			o.Met, o.WithinSlack = o.Value <= t.Limit, o.Value <= bound
			if t.HigherIsBetter {
				bound = t.Limit / (1 + SlackFraction)
				o.Met, o.WithinSlack = o.Value >= t.Limit, o.Value >= bound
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
	for _, o := range r.missedOutcomes(rows, slack) {
		if o.Measured {
			bad = append(bad,
				fmt.Sprintf("%s: %s; asked for is %s", o.Description, o.FormatValue(o.Value), o.FormatLimit()))
		} else {
			bad = append(bad, fmt.Sprintf("%s: not measured (rows %v)", o.Description, o.Rows))
		}
	}
	return bad
}

// Missed returns those of the rows that belong to targets which are not reached.
func (r *Report) MissedRows(rows []Row, slack bool) []Row {
	missed := r.missedOutcomes(rows, slack)
	return slices.DeleteFunc(slices.Clone(rows), func(row Row) bool {
		return !slices.ContainsFunc(missed, func(o Outcome) bool { return slices.Contains(o.Rows, row.Name) })
	})
}

func (r *Report) missedOutcomes(rows []Row, slack bool) []Outcome {
	var out []Outcome
	for _, o := range r.Outcomes(Targets()) {
		selected := !slices.ContainsFunc(o.Rows, func(name string) bool {
			return !slices.ContainsFunc(rows, func(r Row) bool { return r.Name == name })
		})
		if selected && !o.Met && (!slack || !o.WithinSlack && !o.Noisy) {
			out = append(out, o)
		}
	}
	return out
}

// Asked is the limit in words.
func (t Target) FormatLimit() string {
	if t.HigherIsBetter {
		return "≥ " + t.FormatValue(t.Limit)
	}
	return "≤ " + t.FormatValue(t.Limit)
}

// Figure writes a figure of the target's unit.
func (t Target) FormatValue(v float64) string {
	switch t.Unit {
	case UnitRatio:
		return fmt.Sprintf("%.3f", v)
	case UnitMegabytes:
		return fmt.Sprintf("%.1f MB", v/1e6)
	case UnitMebibytes:
		return fmt.Sprintf("%.1f MiB", v/(1<<20))
	case UnitMicros, UnitMillis:
		return fmt.Sprintf("%.2f %s", v, t.Unit)
	}
	return fmt.Sprintf("%.2f", v)
}
