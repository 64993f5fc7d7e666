package top

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"text/tabwriter"
	"time"
	"unicode"

	"github.com/gowaypoint/gowaypoint/waypoint/problems"
)

// Table formats w as text: the waypoint's own problems, followed by tables of
// routes, policies, denials and failure causes. Each table has at most maxRows
// rows.
func (w *IntervalStats) Table(maxRows int) string {
	var b strings.Builder
	w.writeSummary(&b)
	for _, t := range []table{w.problemTable(), w.routeTable(), w.policyTable(), w.denialTable(), w.failureTable()} {
		t.write(&b, maxRows)
	}
	return b.String()
}

func (w *IntervalStats) writeSummary(b *strings.Builder) {
	var requests, errors, denied uint64
	for i := range w.Routes {
		requests += w.Routes[i].Requests
		errors += w.Routes[i].Errors
		denied += w.Routes[i].DeniedRequests
	}
	errorRate := "-"
	if requests > denied {
		errorRate = formatPercent(float64(errors) / float64(requests-denied))
	}
	fmt.Fprintf(b, "%s  %s  requests %s/s  errors %s  denied %s/s", podFromNodeID(w.NodeID),
		w.EndTime.Format(time.TimeOnly), formatRate(w.perSecond(requests)), errorRate, formatRate(w.perSecond(denied)))
	if w.Replicas != nil {
		fmt.Fprintf(b, "  %s", w.Replicas)
	}
	b.WriteByte('\n')
	if w.NotReadyReason != "" {
		fmt.Fprintf(b, "NOT READY: %s\n", w.NotReadyReason)
	}
}

// A table has right-aligned columns, except for the last one, which is
// left-aligned and has no width limit.
type table struct {
	header []string
	rows   [][]string
}

func (t *table) add(cells ...string) { t.rows = append(t.rows, cells) }

// write writes a blank line and the table, or nothing if t has no rows.
func (t *table) write(b *strings.Builder, maxRows int) {
	if len(t.rows) == 0 {
		return
	}
	last := len(t.header) - 1
	if more := len(t.rows) - maxRows; more > 0 && maxRows >= 0 {
		t.rows = append(t.rows[:maxRows], append(make([]string, last), fmt.Sprintf("… and %d more", more)))
	}
	b.WriteByte('\n')
	out := tabwriter.NewWriter(b, 0, 0, 2, ' ', tabwriter.AlignRight)
	for _, cells := range append([][]string{t.header}, t.rows...) {
		fmt.Fprintf(out, "%s\t  %s\n", strings.Join(cells[:last], "\t"), printable(cells[last]))
	}
	_ = out.Flush() // writing to a buffer cannot fail
}

// printable keeps text from a client or a script from controlling the terminal.
func printable(text string) string {
	return strings.Map(func(c rune) rune {
		if unicode.IsPrint(c) {
			return c
		}
		return '?'
	}, text)
}

func (w *IntervalStats) problemTable() table {
	t := table{header: []string{"FOR", "PROBLEM"}}
	// Ignored settings come last, so that they cannot push out the others.
	for _, minor := range []bool{false, true} {
		for i := range w.Problems {
			p := &w.Problems[i]
			if minor != (p.Kind == problems.ConfigPartlySupported) {
				continue
			}
			text := string(p.Kind) + ": " + p.Reason
			if p.AffectedScope != "" {
				text += " (" + p.AffectedScope + ")"
			}
			t.add(w.age(p.Since), text)
		}
	}
	return t
}

func (w *IntervalStats) routeTable() table {
	t := table{header: []string{"REQ/S", "ERRORS", "DENIED/S", "P50", "P99", "ROUTE"}}
	hasRetries := false
	for i := range w.Routes {
		hasRetries = hasRetries || w.Routes[i].Retries > 0
	}
	if hasRetries {
		t.header = slices.Insert(t.header, 2, "BEFORE RETRIES")
	}
	for i := range w.Routes {
		r := &w.Routes[i]
		cells := []string{formatRate(r.RequestsPerSecond), formatPercent(r.ErrorRatio)}
		if hasRetries {
			cells = append(cells, formatPercent(r.AttemptErrorRatio))
		}
		t.add(append(cells, formatRate(r.DeniedPerSecond), formatMillis(r.P50LatencyMillis),
			formatMillis(r.P99LatencyMillis), formatRoute(r))...)
	}
	if len(w.Routes) == 0 {
		t.add("-", "-", "-", "-", "-", "no requests")
	}
	return t
}

func (w *IntervalStats) policyTable() table {
	t := table{header: []string{"DECISIONS/S", "SINCE START", "POLICY"}}
	for i := range w.Policies {
		p := &w.Policies[i]
		t.add(formatRate(p.DecisionsPerSecond), strconv.FormatUint(p.Decisions, 10), formatPolicy(p))
	}
	if len(w.Policies) == 0 {
		t.add("-", "-", "no policies")
	}
	return t
}

func (w *IntervalStats) denialTable() table {
	t := table{header: []string{"LAST SEEN", "SERVICE", "DENIAL"}}
	for _, r := range w.Denials {
		t.add(w.age(r.At)+" ago", shortHost(r.Service), r.Reason)
	}
	return t
}

func (w *IntervalStats) failureTable() table {
	t := table{header: []string{"FAILURES/S", "SINCE START", "LAST SEEN", "SERVICE", "CAUSE"}}
	add := func(label string, list []FailureStats) {
		for i := range list {
			f := &list[i]
			t.add(formatRate(f.FailuresPerSecond), strconv.FormatUint(f.Count, 10), w.age(f.LastFailureAt)+" ago",
				shortHost(f.Service), cmp.Or(label, f.Cause.String())+": "+f.Reason)
		}
	}
	add("failed open", w.FailedOpen)
	add("", w.Failures)
	add("hidden by retries", w.Retried)
	add("application", w.ApplicationResponses)
	return t
}

// age returns the time from t until the end of the interval.
func (w *IntervalStats) age(t time.Time) string {
	return max(w.EndTime.Sub(t), 0).Round(time.Second).String()
}

// shortHost shortens cart.shop.svc.cluster.local to cart.shop.
func shortHost(host string) string {
	name, _, _ := strings.Cut(host, ".svc.")
	return cmp.Or(name, "-")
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
