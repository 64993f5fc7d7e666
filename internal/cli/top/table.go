package top

import (
	"bytes"
	"fmt"
	"strconv"
	"strings"
	"text/tabwriter"
	"time"
)

// Table formats the traffic statistics in w as text tables of routes, policies
// and failure causes. Each table has at most maxRows rows.
func (w *IntervalStats) Table(maxRows int) string {
	var b bytes.Buffer
	var requests, errors, denied uint64
	for i := range w.Routes {
		requests, errors, denied = requests+w.Routes[i].Requests, errors+w.Routes[i].Errors,
			denied+w.Routes[i].DeniedRequests
	}
	fraction := 0.0
	if requests > denied {
		fraction = float64(errors) / float64(requests-denied)
	}
	fmt.Fprintf(&b, "%s  %s  requests %s/s  errors %s  denied %s/s", podFromNodeID(w.NodeID),
		w.EndTime.Format(time.TimeOnly),
		formatRate(w.perSecond(requests)), formatPercent(fraction), formatRate(w.perSecond(denied)))
	if w.Replicas != nil {
		fmt.Fprintf(&b, "  %s", w.Replicas)
	}
	b.WriteString("\n\n")

	t := tabwriter.NewWriter(&b, 0, 0, 2, ' ', tabwriter.AlignRight)
	// The last cell is left-aligned and has no width limit.
	line := func(cells ...string) {
		last := len(cells) - 1
		fmt.Fprintf(t, "%s\t  %s\n", strings.Join(cells[:last], "\t"), cells[last])
	}
	line("REQ/S", "ERRORS", "DENIED/S", "P50", "P99", "ROUTE")
	for i, r := range w.Routes {
		if i == maxRows {
			line("", "", "", "", "", fmt.Sprintf("… and %d more", len(w.Routes)-maxRows))
			break
		}
		line(formatRate(r.RequestsPerSecond), formatPercent(r.ErrorRatio), formatRate(r.DeniedPerSecond),
			formatMillis(r.P50LatencyMillis),
			formatMillis(r.P99LatencyMillis), formatRoute(&r))
	}
	if len(w.Routes) == 0 {
		line("-", "-", "-", "-", "-", "no requests")
	}
	_ = t.Flush() // writing to a buffer cannot fail
	b.WriteByte('\n')

	t = tabwriter.NewWriter(&b, 0, 0, 2, ' ', tabwriter.AlignRight)
	line("DECISIONS/S", "SINCE START", "POLICY")
	for i, p := range w.Policies {
		if i == maxRows {
			line("", "", fmt.Sprintf("… and %d more", len(w.Policies)-maxRows))
			break
		}
		line(formatRate(p.DecisionsPerSecond), strconv.FormatUint(p.Decisions, 10), formatPolicy(&p))
	}
	if len(w.Policies) == 0 {
		line("-", "-", "no policies")
	}
	_ = t.Flush() // writing to a buffer cannot fail
	if len(w.Failures) == 0 {
		return b.String()
	}
	b.WriteByte('\n')

	t = tabwriter.NewWriter(&b, 0, 0, 2, ' ', tabwriter.AlignRight)
	line("FAILURES/S", "SINCE START", "CAUSE")
	for i := range w.Failures {
		if i == maxRows {
			line("", "", fmt.Sprintf("… and %d more", len(w.Failures)-maxRows))
			break
		}
		f := &w.Failures[i]
		line(formatRate(f.FailuresPerSecond), strconv.FormatUint(f.FailureCount.Count, 10),
			f.Cause.String()+": "+f.Reason)
	}
	_ = t.Flush() // writing to a buffer cannot fail
	return b.String()
}

func formatRoute(r *RouteStats) string {
	s := r.Service
	if r.Port != 0 {
		s += ":" + strconv.Itoa(int(r.Port))
	}
	if r.Backend != "" {
		return s + " " + r.Route + " -> " + r.Backend
	}
	return s + " " + r.Route
}

func formatPolicy(p *PolicyStats) string {
	s := p.Result + " by " + p.Action + " " + p.Policy
	if p.Policy == "none" {
		s = p.Result + ": no " + p.Action + " policy matched"
	}
	if p.EnforcementMode == "dry_run" {
		s += " (dry run)"
	}
	return s
}

// podFromNodeID returns the name.namespace part of a node ID such as
// waypoint~10.0.0.1~name.namespace~domain. It returns any other string
// unchanged.
func podFromNodeID(node string) string {
	if parts := strings.Split(node, "~"); len(parts) == 4 {
		return parts[2]
	}
	return node
}

func formatRate(v float64) string {
	switch {
	case v == 0:
		return "0"
	case v < 10:
		return strconv.FormatFloat(v, 'f', 1, 64)
	}
	return strconv.FormatFloat(v, 'f', 0, 64)
}

func formatPercent(fraction float64) string {
	if fraction == 0 {
		return "0 %"
	}
	return strconv.FormatFloat(100*fraction, 'f', 1, 64) + " %"
}

func formatMillis(v float64) string {
	switch {
	case v < 0:
		return "-"
	case v < 10:
		return strconv.FormatFloat(v, 'f', 2, 64) + " ms"
	case v < 1000:
		return strconv.FormatFloat(v, 'f', 0, 64) + " ms"
	}
	return strconv.FormatFloat(v/1000, 'f', 1, 64) + " s"
}
