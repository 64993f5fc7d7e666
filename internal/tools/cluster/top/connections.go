package top

import (
	"cmp"
	"slices"
	"strconv"

	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
)

// connectionStats returns the entries of window with an open connection or any
// activity, those with the most bytes first.
func connectionStats(window []metrics.ConnectionCounts) []metrics.ConnectionCounts {
	active := slices.DeleteFunc(slices.Clone(window), func(c metrics.ConnectionCounts) bool {
		return c == metrics.ConnectionCounts{ConnectionKey: c.ConnectionKey}
	})
	slices.SortStableFunc(active, func(a, b metrics.ConnectionCounts) int {
		return cmp.Compare(b.Received+b.Sent, a.Received+a.Sent)
	})
	return active
}

// connectionTable has a row for each port of a Service. If the port has several
// clients, a row for each follows.
func (s *IntervalStats) connectionTable() table {
	t := table{header: []string{"OPEN", "NEW/S", "IN/S", "OUT/S", "DENIED/S", "FAILED/S", "TCP"}}
	add := func(c metrics.ConnectionCounts, label string) {
		t.add(strconv.FormatUint(c.Open, 10), formatRate(s.perSecond(c.New)),
			formatBytes(s.perSecond(c.Received)), formatBytes(s.perSecond(c.Sent)),
			formatRate(s.perSecond(c.Denied)), formatRate(s.perSecond(c.Errors)), label)
	}
	var ports []string
	clientsByPort := map[string][]metrics.ConnectionCounts{}
	for _, c := range s.Connections {
		port := ShortHost(c.Service) + ":" + strconv.Itoa(int(c.Port))
		if clientsByPort[port] == nil {
			ports = append(ports, port)
		}
		clientsByPort[port] = append(clientsByPort[port], c)
	}
	for _, port := range ports {
		clients := clientsByPort[port]
		if len(clients) > 1 {
			var total metrics.ConnectionCounts
			for _, c := range clients {
				total = total.Plus(c)
			}
			add(total, port+" from all clients")
		}
		for _, c := range clients {
			add(c, port+" from "+ShortIdentity(c.Caller))
		}
	}
	return t
}

// formatBytes formats a number of bytes with a decimal unit, such as "1.5 kB".
func formatBytes(n float64) string {
	units := []string{"B", "kB", "MB", "GB"}
	for n >= 1000 && len(units) > 1 {
		n /= 1000
		units = units[1:]
	}
	return formatRate(n) + " " + units[0]
}
