package tap_test

import (
	"strconv"
	"strings"
	"sync"
	"testing"
	"unicode/utf8"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/tap"
)

func wouldDenyRecord(path string, version uint64, isSampled bool) *telemetry.Record {
	return newTelemetryRecord(func(r *telemetry.Record) {
		r.Path = path
		r.Authz.DryRun = &telemetry.DryRunDenial{Policy: "shop/p", Version: version, IsSampled: isSampled}
	})
}

func onlyVersion(want uint64) tap.IsLoadedFunc {
	return func(_ string, version uint64) bool { return version == want }
}

func TestDryRunDenialsAccountForEachRequest(t *testing.T) {
	denials := &tap.DryRunDenials{}
	for i := range 300 {
		denials.Add(wouldDenyRecord("/"+strconv.Itoa(i), 1, true))
	}
	for range 7 {
		denials.Add(wouldDenyRecord("/skipped", 1, false))
	}
	list, omitted := denials.List(tap.Filter{}, onlyVersion(1))
	if len(list) != tap.MaxRecent || omitted != 107 || !list[0].Undercounted {
		t.Errorf("got %d requests and %d omitted, want 200 that are undercounted and 107", len(list), omitted)
	}

	denials.Add(wouldDenyRecord("/new", 2, true))
	list, omitted = denials.List(tap.Filter{}, onlyVersion(2))
	if len(list) != 1 || omitted != 0 || list[0].Undercounted {
		t.Errorf("after an edit, got %d requests and %d omitted, want 1 that is exact and 0", len(list), omitted)
	}
}

func TestReplacedRulesLeaveRoomForCurrentOnes(t *testing.T) {
	denials := &tap.DryRunDenials{}
	for version := range uint64(5) {
		denials.List(tap.Filter{}, onlyVersion(version))
		for i := range tap.MaxRecent {
			denials.Add(wouldDenyRecord("/"+strconv.Itoa(i), version, true))
		}
		list, omitted := denials.List(tap.Filter{}, onlyVersion(version))
		if len(list) != tap.MaxRecent || omitted != 0 {
			t.Errorf("after %d edits, got %d requests and %d omitted, want 200 and 0", version, len(list), omitted)
		}
	}

	list, omitted := denials.List(tap.Filter{}, onlyVersion(3))
	if len(list) != 0 || omitted != tap.MaxRecent {
		t.Errorf("after a revert, got %d requests and %d omitted, want 0 and 200", len(list), omitted)
	}
}

func TestDryRunDenialsAreListedWhileRequestsArrive(t *testing.T) {
	denials := &tap.DryRunDenials{}
	var senders sync.WaitGroup
	for version := range uint64(2) {
		senders.Go(func() {
			for i := range 500 {
				denials.Add(wouldDenyRecord("/"+strconv.Itoa(i%50), version, i%10 != 0))
			}
		})
	}
	for range 20 {
		denials.List(tap.Filter{}, onlyVersion(1))
	}
	senders.Wait()

	list, total := denials.List(tap.Filter{}, onlyVersion(1))
	for _, r := range list {
		total += 1 + r.Repeats
	}
	if total != 500 {
		t.Errorf("%d requests are listed or omitted, want 500", total)
	}
}

func TestWouldBeDenialIsNeitherDeniedNorFailed(t *testing.T) {
	r := wouldDenyRecord("/", 1, true)
	denials := &tap.DryRunDenials{}
	denials.Add(r)
	for status, want := range map[string]bool{"": true, "dry-run": true, "2xx": true, "denied": false, "failed": false} {
		f := tap.Filter{Status: status}
		list, _ := denials.List(f, onlyVersion(1))
		if isListed := len(list) == 1; f.Match(r) != want || isListed != want || f.Check() != nil {
			t.Errorf("status %q: live = %t, listed = %t, error = %v, want %t", status, f.Match(r), isListed, f.Check(), want)
		}
	}

	r.Authz.Verdict = &telemetry.Verdict{Policy: "shop/enforced"}
	if (tap.Filter{Status: "dry-run"}).Match(r) {
		t.Error("a denied request matches dry-run, although enforcing the dry run would not change it")
	}
}

func TestExactFilterComparesWholeNames(t *testing.T) {
	const service, client = "cart.shop.svc.cluster.local", "spiffe://cluster.local/ns/web/sa/front"
	f := tap.Filter{Service: service, Client: client, Exact: true}
	for _, c := range []struct {
		service, client string
		want            bool
	}{{service, client, true}, {"old-" + service, client, false}, {service, client + "-admin", false}} {
		r := newTelemetryRecord(func(r *telemetry.Record) {
			r.Service = &telemetry.Service{Host: c.service}
			r.PeerPrincipal = c.client
		})
		if got := f.Match(r); got != c.want {
			t.Errorf("%s from %s: Match() = %t, want %t", c.service, c.client, got, c.want)
		}
	}
}

func TestLongReasonIsKeptOrMarked(t *testing.T) {
	keep := func(reason string) string {
		recent := &tap.Recent{}
		recent.Add(deniedRecord(func(r *telemetry.Record) { r.Authz.Detail = reason }))
		return recent.List(tap.Filter{})[0].Reason
	}
	if reason := strings.Repeat("x", 1500); keep(reason) != reason {
		t.Errorf("a reason of 1,500 bytes is cut to %d", len(keep(reason)))
	}
	if got := keep(strings.Repeat("é", 1500)); !strings.HasSuffix(got, "é…") || !utf8.ValidString(got) {
		t.Errorf("a reason of 3,000 bytes ends with %q, want a whole character and an ellipsis", got[len(got)-8:])
	}
}

func TestVersionCountsForgetIdleVersions(t *testing.T) {
	counts := &tap.VersionCounts{}
	const edits = 30_000
	for version := range uint64(edits) {
		counts.Add("edited", version, 1)
		counts.Add("busy", 1, 1)
	}
	totals := counts.Totals(func(string, uint64) bool { return true })
	if totals["busy"] != edits || totals["edited"] > 10_000 {
		t.Errorf("the totals are %v, want %d for busy and at most 10000 for edited", totals, edits)
	}
}
