package bench

import "cmp"

// A metric extracts one value from a sample. It returns 0 if the value does not
// apply to the sample's scenario.
type metric func(*Sample) float64

// cpuMicros returns the CPU time per request, or per second for an idle proxy.
func cpuMicros(s *Sample) float64 { return cmp.Or(s.CPUMicrosPerReq, s.IdleCPUMicrosPerSec) }

// memoryMB returns the working set, or 0 if it was not measured. For a scenario
// with load it returns the peak, because a memory limit must cover that.
func memoryMB(s *Sample) float64 {
	if s.RequestsPerSec > 0 {
		return float64(s.Memory.PeakWorkingSetBytes) / 1e6
	}
	return float64(s.Memory.WorkingSetBytes) / 1e6
}

// anonymousMemoryMB is like memoryMB for the anonymous memory of the process.
func anonymousMemoryMB(s *Sample) float64 {
	if s.RequestsPerSec > 0 {
		return float64(s.Memory.PeakAnonymousBytes) / 1e6
	}
	return float64(s.Memory.AnonymousBytes) / 1e6
}

func requestsPerSecond(s *Sample) float64           { return s.RequestsPerSec }
func allocationsPerRequest(s *Sample) float64       { return s.AllocsPerReq }
func p50Millis(s *Sample) float64                   { return s.P50Micros / 1000 }
func p99Millis(s *Sample) float64                   { return s.P99Micros / 1000 }
func p999Millis(s *Sample) float64                  { return s.P999Micros / 1000 }
func gigabitsPerSecond(s *Sample) float64           { return s.GigabitsPerSecond }
func cpuMicrosPerMegabyte(s *Sample) float64        { return s.CPUMicrosPerMegabyte }
func wakeupsPerSecondWhileIdle(s *Sample) float64   { return s.IdleWakeupsPerSec }
func twoCoreSpeedup(s *Sample) float64              { return s.TwoCoreSpeedup }
func transferSeconds(s *Sample) float64             { return s.HighLatencyTransferSeconds }
func transferSecondsWithoutProxy(s *Sample) float64 { return s.TransferWithoutProxySeconds }
func startupSeconds(s *Sample) float64              { return s.TimeToReadySeconds }
func millisToApplyEndpointUpdate(s *Sample) float64 { return s.EndpointUpdateLatencyMillis }
func millisToApplyNewService(s *Sample) float64     { return s.NewServiceLatencyMillis }

// A proxy sustains a request rate if it stays within both of these limits.
const (
	// minSustainedRatePercent allows for requests that are in flight when the
	// measurement ends.
	minSustainedRatePercent = 98
	// saturatedCPUPercent catches a proxy that keeps up only by queuing
	// requests and handling them in batches.
	saturatedCPUPercent = 90
)

// IsProxyOverloaded reports whether the proxy failed to sustain the rate of an
// open loop: it completed less than 98% of the offered requests, or it used at
// least 90% of its CPUs. The latency of a saturated proxy measures its queue
// and is not comparable. Saturated returns false for all other kinds of load.
func (s *Sample) IsProxyOverloaded() bool {
	return s.OfferedRate > 0 && (100*s.RequestsPerSec < minSustainedRatePercent*float64(s.OfferedRate) ||
		s.ProxyCPUPercent >= saturatedCPUPercent*float64(max(s.ProxyCPUCount, 1)))
}
