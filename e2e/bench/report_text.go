package bench

import (
	"fmt"
	"io"
	"strings"
	"text/tabwriter"
)

// WriteTextTable writes the results to w as a plain-text table. Each column
// named "ratio" compares the column before it with the reference proxy.
func (r *Report) WriteTextTable(w io.Writer) error {
	table := tabwriter.NewWriter(w, 0, 0, 2, ' ', tabwriter.AlignRight)
	for i, s := range r.Summary {
		var headers, cells []string
		for _, c := range textTableCells(s) {
			headers = append(headers, c.header)
			cells = append(cells, c.text)
		}
		if i == 0 {
			fmt.Fprintln(table, strings.Join(headers, "\t")+"\t")
		}
		fmt.Fprintln(table, strings.Join(cells, "\t")+"\t")
	}
	if err := table.Flush(); err != nil {
		return err
	}
	for _, e := range r.SkippedScenarios {
		if _, err := fmt.Fprintln(w, e.Error()); err != nil {
			return err
		}
	}
	return nil
}

// A plainTextTableCell is one cell of the plain-text table, with the header of
// its column.
type plainTextTableCell struct{ header, text string }

func textTableCells(s Summary) []plainTextTableCell {
	m := &s.MedianSample
	number := func(header string, decimals int, v float64) plainTextTableCell {
		if v == 0 {
			return plainTextTableCell{header, noValue}
		}
		return plainTextTableCell{header, fmt.Sprintf("%.*f", decimals, v)}
	}
	millis := func(header string, v float64) plainTextTableCell {
		if m.IsProxyOverloaded() {
			return plainTextTableCell{header, saturatedValue}
		}
		return number(header, 3, v)
	}
	return []plainTextTableCell{
		{"scenario", s.Scenario}, {"proxy", s.ProxyName},
		number("µs/request", 2, m.CPUMicrosPerReq), number("ratio", 3, s.CPURatioToReference),
		number("to floor", 2, s.CPURatioToHAProxy), number("switches", 2, m.ContextSwitchesPerReq),
		number("idle µs/s", 0, m.IdleCPUMicrosPerSec), number("wake-ups/s", 1, m.IdleWakeupsPerSec),
		number("requests/s", 0, m.RequestsPerSec), number("ratio", 2, s.RequestRateRatio),
		millis("p50 ms", p50Millis(m)), millis("p99 ms", p99Millis(m)), number("ratio", 3, s.P99LatencyRatio),
		millis("p99.9 ms", p999Millis(m)), number("allocs", 2, m.AllocsPerReq),
		number("Gb/s", 2, m.GigabitsPerSecond), number("µs/MB", 0, m.CPUMicrosPerMegabyte),
		number("transfer s", 2, transferSeconds(m)),
		number("RSS MB", 1, float64(m.Memory.ResidentBytes)/1e6), number("anon MB", 1, anonymousMemoryMB(m)),
		number("working set MB", 1, memoryMB(m)), number("ratio", 3, s.MemoryRatioToReference),
		number("proxy %", 0, m.ProxyCPUPercent), number("load %", 0, m.LoadGeneratorCPUPercent),
		number("other %", 0, m.UnrelatedProcessCPUPercent),
		{"tunnels/conns", fmt.Sprintf("%d/%d", m.UpstreamTunnels, m.UpstreamConnections)},
	}
}
