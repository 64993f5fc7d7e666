package top

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"golang.org/x/text/width"

	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
)

// Screen formats s as at most height lines of at most columns columns. Unlike
// [IntervalStats.Table], it shows failures and denials before the routes, and
// uses short names. Each table has at most maxRows rows.
func (s *IntervalStats) Screen(columns, height, maxRows int) []string {
	s = s.withoutTCPRoutes()
	var summary strings.Builder
	s.writeSummary(&summary)
	var lines []string
	for line := range strings.Lines(summary.String()) {
		lines = append(lines, wrap(Printable(strings.TrimSuffix(line, "\n")), columns, 2)...)
	}

	// Few routes may fit, so those with errors come first.
	slices.SortStableFunc(s.Routes, func(a, b RouteStats) int { return cmp.Compare(b.Errors, a.Errors) })

	routes := s.routeTable()
	for i := range s.Routes {
		r := s.Routes[i]
		r.Service = ShortHost(r.Service)
		if r.Backend != "" {
			r.Backend = ShortHost(r.Backend)
		}
		routes.rows[i][len(routes.header)-1] = formatRoute(&r)
	}
	var panes []*pane
	tables := []table{
		s.problemTable(), s.narrowFailureTable(), s.narrowDenialTable(), routes, s.connectionTable(), s.policyTable(),
	}
	for _, t := range tables {
		if len(t.rows) > 0 {
			panes = append(panes, newPane(t, columns, maxRows))
		}
	}
	growPanes(panes, height-len(lines))
	for _, p := range panes {
		lines = append(lines, p.lines()...)
	}
	lines = lines[:min(len(lines), height)]
	for i, line := range lines {
		lines[i] = truncate(line, columns)
	}
	return lines
}

// narrowFailureTable is like failureTable, but leaves more room for the reason.
func (s *IntervalStats) narrowFailureTable() table {
	t := table{header: []string{"REQ/S", "LAST", "FAILURE"}}
	s.eachFailure(func(label string, f *FailureStats) {
		t.add(formatRate(f.FailuresPerSecond), s.age(f.LastFailureAt),
			fmt.Sprintf("%s %s (%d total): %s", ShortHost(f.Service), label, f.Count, f.Reason))
	})
	return t
}

// narrowDenialTable is like denialTable, but leaves more room for the reason.
func (s *IntervalStats) narrowDenialTable() table {
	t := table{header: []string{"LAST", "DENIAL"}}
	for _, r := range s.Denials {
		client := ShortIdentity(r.Client)
		if where := r.ClientLocation(); where != "" {
			client += " in " + where
		}
		t.add(s.age(r.End()), fmt.Sprintf("%s from %s: %s", ShortHost(r.Service), client, r.Reason))
	}
	return t
}

// A pane is the part of a table that fits on the screen.
type pane struct {
	header string
	// prefixes holds the aligned columns of each row, and texts the last column.
	prefixes, texts []string
	textColumns     int
	numRows         int // including those beyond the limit on rows
	// heights holds the number of lines of each visible row.
	heights []int
}

// paneOverhead is the number of lines above the rows of a pane: a blank line
// and the header.
const paneOverhead = 2

func newPane(t table, columns, maxRows int) *pane {
	p := &pane{numRows: len(t.rows)}
	if maxRows >= 0 {
		t.rows = t.rows[:min(len(t.rows), maxRows)]
	}
	last := len(t.header) - 1
	all := append([][]string{t.header}, t.rows...)
	prefixes := make([]string, len(all))
	for column := range last {
		widest := 0
		for _, cells := range all {
			widest = max(widest, len(cells[column]))
		}
		for i, cells := range all {
			prefixes[i] += fmt.Sprintf("%*s  ", widest, cells[column])
		}
	}
	p.header = prefixes[0] + t.header[last]
	p.prefixes = prefixes[1:]
	for _, cells := range t.rows {
		p.texts = append(p.texts, Printable(cells[last]))
	}
	p.textColumns = max(columns-len(prefixes[0]), 1)
	return p
}

// growPanes shares free lines among panes. Each pane first gets one row, so
// that none is lost. Then the panes take turns to complete a wrapped row or to
// add one. Earlier panes come first.
func growPanes(panes []*pane, free int) {
	for _, p := range panes {
		if free > paneOverhead && len(p.texts) > 0 {
			p.heights = []int{1}
			free -= paneOverhead + 1
		}
	}
	for grown := true; grown; {
		grown = false
		for _, p := range panes {
			if n := p.grow(free); n > 0 {
				free -= n
				grown = true
			}
		}
	}
}

// maxRowHeight keeps one long reason from filling the screen.
const maxRowHeight = 6

// grow completes the last visible row of p, or else adds a row. It returns the
// number of lines that it used, which is at most free.
func (p *pane) grow(free int) int {
	last := len(p.heights) - 1
	if last < 0 || free <= 0 {
		return 0
	}
	if missing := len(wrap(p.texts[last], p.textColumns, maxRowHeight)) - p.heights[last]; missing > 0 {
		n := min(missing, free)
		p.heights[last] += n
		return n
	}
	if len(p.heights) < len(p.texts) {
		p.heights = append(p.heights, 1)
		return 1
	}
	return 0
}

func (p *pane) lines() []string {
	if len(p.heights) == 0 {
		return nil
	}
	header := p.header
	if len(p.heights) < p.numRows {
		header += " (" + strconv.Itoa(len(p.heights)) + " of " + strconv.Itoa(p.numRows) + ")"
	}
	lines := []string{"", header}
	for i, height := range p.heights {
		prefix := p.prefixes[i]
		for _, part := range wrap(p.texts[i], p.textColumns, height) {
			lines = append(lines, prefix+part)
			prefix = strings.Repeat(" ", len(prefix))
		}
	}
	return lines
}

// wrap breaks text into at most maxLines lines, at spaces if possible. If text
// does not fit, the last line ends with an ellipsis.
func wrap(text string, columns, maxLines int) []string {
	var lines []string
	for len(lines) < maxLines-1 {
		end := fittingBytes(text, columns)
		if end == len(text) || end == 0 {
			break
		}
		if space := strings.LastIndexByte(text[:end+1], ' '); space > 0 {
			end = space
		}
		lines = append(lines, strings.TrimRight(text[:end], " "))
		text = strings.TrimLeft(text[end:], " ")
	}
	return slices.Concat(lines, []string{truncate(text, columns)})
}

func truncate(text string, columns int) string {
	if fittingBytes(text, columns) == len(text) {
		return text
	}
	return text[:fittingBytes(text, columns-1)] + "…"
}

// fittingBytes returns the length of the longest prefix of text that fits in
// the given number of columns.
func fittingBytes(text string, columns int) int {
	for i, c := range text {
		columns--
		if c >= utf8.RuneSelf {
			if kind := width.LookupRune(c).Kind(); kind == width.EastAsianWide || kind == width.EastAsianFullwidth {
				columns--
			}
		}
		if columns < 0 {
			return i
		}
	}
	return len(text)
}

// ShortHost shortens cart.shop.svc.cluster.local to cart.shop. It returns "-"
// for an empty host.
func ShortHost(host string) string {
	name, _, _ := strings.Cut(host, ".svc.")
	return cmp.Or(name, "-")
}

// ShortIdentity shortens spiffe://cluster.local/ns/shop/sa/web to shop/web. It
// returns any other client, such as an address, unchanged.
func ShortIdentity(client string) string {
	if p, ok := istioname.ParsePrincipal(client); ok {
		return p.Namespace + "/" + p.ServiceAccount
	}
	return client
}
