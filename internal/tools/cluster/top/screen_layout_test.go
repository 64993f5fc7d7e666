package top

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/telemetry/tap"
	"github.com/gowaypoint/gowaypoint/waypoint/status/problems"
)

func TestScreenFits(t *testing.T) {
	now := time.Now()
	s := IntervalStats{NodeID: "waypoint.shop", EndTime: now, DurationSeconds: 2}
	s.Problems = []problems.Problem{{Kind: "istiod_unreachable", Reason: "cannot connect", Since: now}}
	for i := range 30 {
		host := fmt.Sprintf("cart-%d.shop.svc.cluster.local", i)
		var r RouteStats
		r.Service = host
		r.Port = 80
		s.Routes = append(s.Routes, r)
		var f FailureStats
		f.Service = host
		f.Reason = strings.Repeat("no endpoints ", 8) + "\x1b[2J"
		f.LastFailureAt = now
		s.Failures = append(s.Failures, f)
		s.Denials = append(s.Denials, &tap.Request{
			At:      now,
			Service: host,
			Client:  "spiffe://cluster.local/ns/shop/sa/web",
			Reason:  strings.Repeat("界", 50),
		})
	}
	for _, size := range [][2]int{{1, 1}, {20, 5}, {40, 12}, {80, 24}, {160, 50}} {
		columns, height := size[0], size[1]
		lines := s.Screen(columns, height, 20)
		text := strings.Join(lines, "\n")
		if len(lines) > height || strings.Contains(text, "\x1b") {
			t.Errorf("%dx%d: got too many lines or an escape sequence:\n%s", columns, height, text)
		}
		for _, line := range lines {
			if n := len([]rune(line)) + strings.Count(line, "界"); n > columns {
				t.Errorf("%dx%d: a line has %d columns: %s", columns, height, n, line)
			}
		}
		if columns < 80 {
			continue
		}
		rest := text
		for _, want := range []string{
			"requests", "PROBLEM", "FAILURE (", " of 30)", "DENIAL", "from shop/web", "ROUTE", "cart-0.shop:80", "POLICY",
		} {
			var found bool
			if _, rest, found = strings.Cut(rest, want); !found {
				t.Fatalf("%dx%d: %q is missing or out of order:\n%s", columns, height, want, text)
			}
		}
	}
}

func TestScreenListsFailingRoutesFirst(t *testing.T) {
	s := IntervalStats{EndTime: time.Now(), DurationSeconds: 2, Routes: make([]RouteStats, 2)}
	s.Routes[0].Service = "busy.shop"
	s.Routes[1].Service = "failing.shop"
	s.Routes[1].Errors = 1
	text := strings.Join(s.Screen(80, 24, 1), "\n")
	if !strings.Contains(text, "failing.shop") || strings.Contains(text, "busy.shop") {
		t.Errorf("with room for one route, want only the failing one:\n%s", text)
	}
	if got := s.Routes[0].Service; got != "busy.shop" {
		t.Errorf("Screen() reordered the routes for other outputs: the first is %s", got)
	}
}
