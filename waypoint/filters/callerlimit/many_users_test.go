package callerlimit

import (
	"fmt"
	"runtime"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
)

// TestFirstRequestOfVerifiedUserIsAllowed sends the requests of many users
// through one ingress gateway, so that all have the same client identity.
func TestFirstRequestOfVerifiedUserIsAllowed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := mustCompile(t, newRegistry(), `limits: [{rate: 10/d, per: "claim:sub"}, {rate: 9/d, per: "header:x-user"}]`)
		for user := range testutil.Scaled(70_000) {
			time.Sleep(100 * time.Millisecond)
			x := newRequest(fmt.Sprintf("as=istio-system/ingress jwt=login/user%d user=%[1]d", user))
			if f.Request(x) != filter.Continue {
				t.Fatalf("the first request of user %d got %+v, want it allowed", user, x.TakeReply())
			}
		}
	})
}

// TestRepeatedHeaderDoesNotEscapeLimit verifies that a repeated header matches
// a limit as it would match a DENY rule, and does not select a fresh bucket.
func TestRepeatedHeaderDoesNotEscapeLimit(t *testing.T) {
	for _, limit := range []string{
		`when: [{key: "request.headers[x-operation]", values: [export]}]`,
		`when: [{key: "request.headers[x-operation]", notValues: ["other*"]}]`,
		`per: "header:x-operation"`,
	} {
		for _, order := range []string{"export other%d", "other%d export", "export export other%d"} {
			f := mustCompile(t, newRegistry(), `limits: [{rate: 2/d, `+limit+`}]`)
			allowed := 0
			for i := range 10 {
				x := newRequest("/")
				for value := range strings.FieldsSeq(fmt.Sprintf(order, i)) {
					x.Request.Fields.Append("x-operation", value)
				}
				if f.Request(x) == filter.Continue {
					allowed++
				}
			}
			if allowed != 2 {
				t.Errorf("%s with the values %q allowed %d of 10 requests, want 2", limit, order, allowed)
			}
		}
	}
}

// sendNewUsers sends requests for up to n new users of one gateway. It returns
// how many were allowed before the first rejection, and that rejection.
func sendNewUsers(f filter.HTTPFilter, n int) (int, filter.Reply) {
	x := newRequest("as=istio-system/ingress")
	for i := range n {
		x.Request.Fields.SetByName("x-user", strconv.Itoa(i))
		if f.Request(x) != filter.Continue {
			return i, x.TakeReply()
		}
	}
	return n, filter.Reply{}
}

// TestFullTableIsReportedAsOverload fills a limit's table, and verifies its size,
// the effect on other requests and the recovery.
func TestFullTableIsReportedAsOverload(t *testing.T) {
	if testutil.Isolate(t) {
		return
	}
	heap := func() int64 {
		var m runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&m)
		return int64(m.HeapAlloc)
	}
	for memory, want := range map[int64]int{1 << 30: 466_000, 128 << 20: 58_000} {
		synctest.Test(t, func(t *testing.T) {
			r := newRegistry()
			r.MemoryLimit = func() int64 { return memory }
			f := mustCompile(t, r, `limits: [{rate: 1/m, per: "header:x-user"}]`)
			sendRequest(f, "user=ann")
			before := heap()
			allowed, reply := sendNewUsers(f, 2*want)
			if grown := heap() - before; allowed < want || grown > memory*3/100 {
				t.Errorf("%d users took %d of %d bytes, want at least %d users in 3%%", allowed, grown, memory, want)
			}
			if reply.Status != 503 {
				t.Errorf("new user of a full table: status = %d, want 503", reply.Status)
			}
			if reply.Cause != failures.Overload {
				t.Errorf("new user of a full table: cause = %v, want %v", reply.Cause, failures.Overload)
			}
			if !strings.Contains(reply.Reason, "no room") {
				t.Errorf(`new user of a full table: reason = %q, want it to contain "no room"`, reply.Reason)
			}
			for series, n := range r.ExceededCounts {
				if n != 0 {
					t.Errorf("%v counted %d requests over the limit, want 0", series, n)
				}
			}
			if got := sendRequest(f, "user=ann"); got != "60" {
				t.Errorf("a user over the limit got %q, want Retry-After 60", got)
			}
			if got := sendRequest(f, "user=bob"); got != "ok" {
				t.Errorf("a new user of another client got %q, want ok", got)
			}
			time.Sleep(time.Minute)
			if got := sendRequest(f, "as=istio-system/ingress user=carol"); got != "ok" {
				t.Errorf("a new user got %q after the buckets had refilled, want ok", got)
			}
		})
	}
}

func TestFullDryRunTableAllowsRequests(t *testing.T) {
	r := newRegistry()
	r.MemoryLimit = func() int64 { return 64 << 20 }
	f := mustCompile(t, r, `limits: [{rate: 1/d, per: "header:x-user", dryRun: true}]`)
	if allowed, reply := sendNewUsers(f, 2*minTokenBuckets); allowed != 2*minTokenBuckets {
		t.Errorf("user %d got %+v, want every request allowed", allowed, reply)
	}
}

// TestManyClientsCannotOverfillTable verifies that the capacity also holds if
// every bucket has another owner.
func TestManyClientsCannotOverfillTable(t *testing.T) {
	const capacity = 100
	var table tokenBucketTable
	r := bucketRate{tokenInterval: time.Hour, burst: 1}
	for client := range uint64(2 * capacity) {
		key := bucketKey{client, client}
		if _, ok := table.waitTime(key, r, capacity, 0); ok {
			table.takeToken(key, r, 0)
		}
	}
	if len(table.buckets) != capacity {
		t.Errorf("the table has %d buckets, want %d", len(table.buckets), capacity)
	}
}

// TestOneUserCannotFillTableWithRepeatedHeaders sends 20 requests per second for
// five minutes through a gateway, each with many values of the limit's header.
// The memory limit is the chart's default.
func TestOneUserCannotFillTableWithRepeatedHeaders(t *testing.T) {
	for _, values := range []int{maxValuesPerRequest, 90} {
		synctest.Test(t, func(t *testing.T) {
			f := mustCompile(t, newRegistry(), `limits: [{rate: 10/h, per: "header:x-api-key"}]`)
			for i := range 6000 {
				time.Sleep(50 * time.Millisecond)
				x := newRequest("as=istio-system/ingress")
				for j := range values {
					x.Request.Fields.Append("x-api-key", fmt.Sprint(i, "-", j))
				}
				f.Request(x)
				x = newRequest("as=istio-system/ingress")
				x.Request.Fields.Append("x-api-key", fmt.Sprint("customer", i))
				if i%20 == 0 && f.Request(x) != filter.Continue {
					t.Fatalf("after %d requests of one user, another user's first request got %d, want it allowed", i,
						x.TakeReply().Status)
				}
			}
		})
	}
}

func TestManyValuesOfHeader(t *testing.T) {
	for _, c := range []struct {
		name, values string
		dryRun       bool
		want         []int // the status of each request, or 0 if it is allowed
	}{
		{"at the limit", "a b c d", false, []int{0, 429}},
		{"one value repeated", "a a a a a a", false, []int{0, 429}},
		{"over the limit", "a b c d e", false, []int{400}},
		{"dry run", "a b c d e", true, []int{0}},
	} {
		t.Run(c.name, func(t *testing.T) {
			r := newRegistry()
			f := mustCompile(t, r, fmt.Sprintf(`limits: [{rate: 1/d, per: "header:x-user", dryRun: %v}]`, c.dryRun))
			for i, want := range c.want {
				x := newRequest("/")
				for value := range strings.FieldsSeq(c.values) {
					x.Request.Fields.Append("x-user", value)
				}
				got := 0
				if f.Request(x) != filter.Continue {
					got = x.TakeReply().Status
				}
				if got != want {
					t.Errorf("request %d got status %d, want %d", i, got, want)
				}
			}
			var counted uint64
			for _, n := range r.ExceededCounts {
				counted += n
			}
			if counted != 1 {
				t.Errorf("the limit counted %d requests, want 1", counted)
			}
			runtime.KeepAlive(f)
		})
	}
}
