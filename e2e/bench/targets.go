package bench

import (
	"fmt"
	"slices"
)

// A Target is a performance requirement that the waypoint must meet.
type Target struct {
	Description string // shown in the report
	Rows        []string
	// Unit determines how values are formatted; see [Target.FormatValue].
	Unit string
	// Limit is the required value. It is a minimum if HigherIsBetter is true,
	// and a maximum otherwise.
	Limit          float64
	HigherIsBetter bool
	// IsRatio reports whether the value is a ratio of two measurements from the
	// same run, usually gowaypoint's and Envoy's. Ratios are used for results
	// that depend on the machine. Absolute targets, in megabytes or
	// microseconds, are valid on any machine that is not overloaded.
	IsRatio bool
	// Noisy targets are not enforced in a run with slack. For example, Envoy is
	// close to saturation at 5,000 requests per second, and its P99 latency
	// varies between 1 ms and 160 ms from round to round.
	Noisy bool

	measuredValue func(f summaryLookup) (float64, bool)
	// referenceValue returns Envoy's value, for comparison. It is nil if the
	// target is already a ratio to Envoy or if there is no such value.
	referenceValue func(f summaryLookup) (float64, bool)
}

// Values of [Target.Unit].
const (
	UnitRatio     = "×"
	UnitMicros    = "µs"
	UnitMillis    = "ms"
	UnitMegabytes = "MB"
	UnitMebibytes = "MiB"
	UnitPerReq    = "per request"
)

// SlackFraction is the fraction by which a result may miss its target in a
// short run, which may take place on any machine.
const SlackFraction = 1.0 / 3

// Targets returns all targets in the order in which the report lists them.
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

// Names of the subjects that targets compare.
const (
	SubjectWaypoint = "waypoint"
	SubjectEnvoy    = "envoy"
)

// A summaryLookup returns the summary for a row and a subject, or the zero
// Summary if that combination was not measured.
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

// telemetryOverhead returns a function that computes the subject's CPU time per
// request with telemetry on, relative to telemetry off. A stock Envoy has no
// Istio metrics, so its value covers only access logs and tracing.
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

// highLatencyTarget returns a target for the transfer time in row, relative to
// the same transfer without a proxy. The limit allows for flow-control windows
// that must grow twice, once on each side of the proxy.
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

// An Outcome is a [Target] together with its measured value.
type Outcome struct {
	Target
	Measured  bool
	Value     float64
	Reference float64 // Envoy's value, or 0 if there is none
	// Met reports whether the target was reached. WithinSlack reports whether
	// it was reached or missed by at most SlackFraction.
	Met, WithinSlack bool
}

// Outcomes evaluates targets against the report. If the rows of a target were
// not measured, both Measured and Met are false in its outcome.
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
			o.Reference, _ = t.referenceValue(find) // 0 if not measured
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

// Check returns a message for each target that is missed or has no measurement,
// and for each cost that grows too fast. It considers only targets whose rows
// are all in rows. If slack is true, values may miss their target by a third,
// and noisy targets are ignored.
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

// MissedRows returns the elements of rows that belong to a missed target.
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

// FormatLimit returns the limit with its comparison operator, such as "≤ 30.0
// MB".
func (t Target) FormatLimit() string {
	if t.HigherIsBetter {
		return "≥ " + t.FormatValue(t.Limit)
	}
	return "≤ " + t.FormatValue(t.Limit)
}

// FormatValue formats v in the target's unit.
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
