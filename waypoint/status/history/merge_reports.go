package history

import (
	"slices"
	"time"
)

// MergeReports combines the traffic histories of several waypoint replicas. It
// adds their request counts and uses the highest P99 latency. Replicas sample
// at different moments, so their data points are aligned only to within one
// sampling interval.
func MergeReports(reports []TrafficReport) *TrafficReport {
	merged := &TrafficReport{StepSeconds: SampleInterval.Seconds(), Services: map[string]Series{}}
	for _, r := range reports {
		if r.EndTime.After(merged.EndTime) {
			merged.EndTime = r.EndTime
		}
		merged.ConfigChangeTimes = mergeConfigChangeTimes(merged.ConfigChangeTimes, r.ConfigChangeTimes)
		for host, s := range r.Services {
			sum := merged.Services[host]
			merged.Services[host] = Series{
				sumTimeSeries(sum.Points, s.Points), mergeConfigChangeTimes(sum.ConfigChangeTimes, s.ConfigChangeTimes),
			}
		}
	}
	return merged
}

// sumTimeSeries adds the points of two time series that end at the same time.
func sumTimeSeries(a, b []TrafficSample) []TrafficSample {
	if len(a) < len(b) {
		a, b = b, a
	}
	sum := slices.Clone(a)
	for i, p := range b {
		to := &sum[len(a)-len(b)+i]
		*to = TrafficSample{
			to.Requests + p.Requests, to.Errors + p.Errors, to.Denied + p.Denied,
			max(to.P99LatencyMicros, p.P99LatencyMicros),
		}
	}
	return sum
}

// mergeConfigChangeTimes returns the sorted union of two lists of configuration
// change times. Changes less than [SampleInterval] apart count as the same
// push.
func mergeConfigChangeTimes(a, b []time.Time) []time.Time {
	var merged []time.Time
	for _, at := range slices.SortedFunc(slices.Values(slices.Concat(a, b)), time.Time.Compare) {
		if len(merged) == 0 || at.Sub(merged[len(merged)-1]) >= SampleInterval {
			merged = append(merged, at)
		}
	}
	return merged
}
