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

	"github.com/gowaypoint/gowaypoint/waypoint/admin"
	"github.com/gowaypoint/gowaypoint/waypoint/status/problems"
)

// Table formats s as text: the waypoint's own problems, followed by tables of
// routes, TCP connections, policies, denials and failure causes. Each table has at
// most maxRows rows.
func (s *IntervalStats) Table(maxRows int) string {
	s = s.withoutTCPRoutes()
	var b strings.Builder
	s.writeSummary(&b)
	for _, t := range []table{
		s.problemTable(), s.routeTable(), s.connectionTable(), s.policyTable(), s.denialTable(), s.failureTable(),
	} {
		t.write(&b, maxRows)
	}
	return b.String()
}

// withoutTCPRoutes returns a copy of s whose routes have only requests. The table of
// connections shows the sessions.
func (s IntervalStats) withoutTCPRoutes() *IntervalStats {
	s.Routes = slices.DeleteFunc(slices.Clone(s.Routes), func(r RouteStats) bool { return r.TCP })
	return &s
}

func (s *IntervalStats) writeSummary(b *strings.Builder) {
	var requests, errors, denied uint64
	for i := range s.Routes {
		requests += s.Routes[i].Requests
		errors += s.Routes[i].Errors
		denied += s.Routes[i].DeniedRequests
	}
	errorRate := "-"
	if requests > denied {
		errorRate = formatPercent(float64(errors) / float64(requests-denied))
	}
	fmt.Fprintf(b, "%s  %s  requests %s/s  errors %s  denied %s/s", admin.PodName(s.NodeID),
		s.EndTime.Format(time.TimeOnly), formatRate(s.perSecond(requests)), errorRate, formatRate(s.perSecond(denied)))
	if len(s.Connections) > 0 {
		var open uint64
		for _, c := range s.Connections {
			open += c.Open
		}
		fmt.Fprintf(b, "  TCP open %d", open)
	}
	if s.Replicas != nil {
		fmt.Fprintf(b, "  %s", s.Replicas)
	}
	b.WriteByte('\n')
	if s.NotReadyReason != "" {
		fmt.Fprintf(b, "NOT READY: %s\n", s.NotReadyReason)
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
		fmt.Fprintf(out, "%s\t  %s\n", strings.Join(cells[:last], "\t"), Printable(cells[last]))
	}
	_ = out.Flush() // writing to a buffer cannot fail
}

// Printable keeps text from a client or a script from controlling the terminal.
func Printable(text string) string {
	return strings.Map(func(c rune) rune {
		if unicode.IsPrint(c) {
			return c
		}
		return '?'
	}, text)
}

func (s *IntervalStats) problemTable() table {
	t := table{header: []string{"FOR", "PROBLEM"}}
	// Ignored settings come last, so that they cannot push out the others.
	for _, minor := range []bool{false, true} {
		for i := range s.Problems {
			p := &s.Problems[i]
			if minor != (p.Kind == problems.ConfigPartlySupported) {
				continue
			}
			text := string(p.Kind) + ": " + p.Reason
			if p.AffectedScope != "" {
				text += " (" + p.AffectedScope + ")"
			}
			t.add(s.age(p.Since), text)
		}
	}
	return t
}

func (s *IntervalStats) routeTable() table {
	t := table{header: []string{"REQ/S", "ERRORS", "DENIED/S", "P50", "P99", "ROUTE"}}
	hasRetries := false
	for i := range s.Routes {
		hasRetries = hasRetries || s.Routes[i].Retries > 0
	}
	if hasRetries {
		t.header = slices.Insert(t.header, 2, "BEFORE RETRIES")
	}
	for i := range s.Routes {
		r := &s.Routes[i]
		cells := []string{formatRate(r.RequestsPerSecond), formatPercent(r.ErrorRatio)}
		if hasRetries {
			cells = append(cells, formatPercent(r.AttemptErrorRatio))
		}
		t.add(append(cells, formatRate(r.DeniedPerSecond), formatMillis(r.P50LatencyMillis),
			formatMillis(r.P99LatencyMillis), formatRoute(r))...)
	}
	if len(s.Routes)+len(s.Connections) == 0 {
		t.add("-", "-", "-", "-", "-", "no requests")
	}
	return t
}

func (s *IntervalStats) policyTable() table {
	t := table{header: []string{"DECISIONS/S", "SINCE START", "POLICY"}}
	for i := range s.Policies {
		p := &s.Policies[i]
		t.add(formatRate(p.DecisionsPerSecond), strconv.FormatUint(p.Decisions, 10), formatPolicy(p))
	}
	if len(s.Policies) == 0 {
		t.add("-", "-", "no policies")
	}
	return t
}

func (s *IntervalStats) denialTable() table {
	t := table{header: []string{"LAST SEEN", "SERVICE", "DENIAL"}}
	for _, r := range s.Denials {
		reason := r.Reason
		if where := r.ClientLocation(); where != "" {
			reason += " (client in " + where + ")"
		}
		t.add(s.age(r.End())+" ago", ShortHost(r.Service), reason)
	}
	return t
}

func (s *IntervalStats) failureTable() table {
	t := table{header: []string{"FAILURES/S", "SINCE START", "LAST SEEN", "SERVICE", "CAUSE"}}
	s.eachFailure(func(label string, f *FailureStats) {
		t.add(formatRate(f.FailuresPerSecond), strconv.FormatUint(f.Count, 10), s.age(f.LastFailureAt)+" ago",
			ShortHost(f.Service), label+": "+f.Reason)
	})
	return t
}

// eachFailure calls visit for each kind of failure, the most severe first.
func (s *IntervalStats) eachFailure(visit func(label string, f *FailureStats)) {
	each := func(label string, list []FailureStats) {
		for i := range list {
			visit(cmp.Or(label, list[i].Cause.String()), &list[i])
		}
	}
	each("failed open", s.FailedOpen)
	each("", s.Failures)
	each("hidden by retries", s.Retried)
	each("application", s.ApplicationResponses)
}

// age returns the time from t until the end of the interval.
func (s *IntervalStats) age(t time.Time) string {
	return max(s.EndTime.Sub(t), 0).Round(time.Second).String()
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
