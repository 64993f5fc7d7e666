package bench

import (
	"fmt"
	"io"
	"text/tabwriter"
)

// WriteTextTable writes the results to w as a plain-text table.
func (r *Report) WriteTextTable(w io.Writer) error {
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', tabwriter.AlignRight)
	// Flush reports errors.
	row := func(format string, args ...any) { _, _ = fmt.Fprintf(t, format+"\t\n", args...) }
	row("row\tsubject\tµs/request\tratio\tto floor\tswitches\tidle µs/s\twake-ups/s\trequests/s\tratio\tp50 ms\tp99 ms\tratio\tp99.9 " +
		"ms\tallocs\tGb/s\tµs/MB\tRSS MB\tanon MB\tpeak MB\tratio\tproxy %%\tload %%\tother %%\tupstream")
	for _, s := range r.Summary {
		m := s.MedianSample
		row("%s\t%s\t%s\t%s\t%s\t%s\t%s\t%s\t%s\t%s\t%s\t%s\t%s\t%s\t%s\t%s\t%s\t%s\t%s\t%s\t%s\t%s\t%s\t%s\t%s",
			s.Scenario, s.ProxyName,
			formatOrDash("%.2f", m.CPUMicrosPerReq), formatOrDash("%.3f", s.CPURatioToReference),
			formatOrDash("%.2f", s.CPURatioToFloor), formatOrDash("%.2f", m.ContextSwitchesPerReq),
			formatOrDash("%.0f", m.IdleCPUMicrosPerSec), formatOrDash("%.1f", m.IdleWakeupsPerSec),
			formatOrDash("%.0f", m.RequestsPerSec), formatOrDash("%.2f", s.RequestRateRatio),
			formatOrDash("%.3f", m.P50Micros/1000), formatOrDash("%.3f", m.P99Micros/1000),
			formatOrDash("%.3f", s.P99LatencyRatio), formatOrDash("%.3f", m.P999Micros/1000),
			formatOrDash("%.2f", m.AllocsPerReq),
			formatOrDash("%.2f", m.GigabitsPerSecond), formatOrDash("%.0f", m.CPUMicrosPerMegabyte),
			formatMegabytes(m.Memory.ResidentBytes), formatMegabytes(m.Memory.AnonymousBytes),
			formatMegabytes(m.Memory.PeakResidentBytes),
			formatOrDash("%.3f", s.MemoryRatioToReference),
			formatOrDash("%.0f", m.ProxyCPUPercent), formatOrDash("%.0f", m.LoadGeneratorCPUPercent),
			formatOrDash("%.0f", m.UnrelatedProcessCPUPercent),
			fmt.Sprintf("%d/%d", m.UpstreamTunnels, m.UpstreamConnections))
	}
	if err := t.Flush(); err != nil {
		return err
	}
	for _, e := range r.SkippedScenarios {
		if _, err := fmt.Fprintln(w, e.Error()); err != nil {
			return err
		}
	}
	return nil
}

func formatOrDash(format string, v float64) string {
	if v == 0 {
		return "-"
	}
	return fmt.Sprintf(format, v)
}

func formatMegabytes(n int64) string { return formatOrDash("%.1f", float64(n)/1e6) }
