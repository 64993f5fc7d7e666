package callerlimit

import (
	"fmt"
	"runtime"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
)

// TestFirstRequestOfVerifiedUserIsAllowed sends the requests of many users
// through one ingress gateway, so that all have the same client identity.
func TestFirstRequestOfVerifiedUserIsAllowed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := mustCompile(t, newRegistry(), `limits: [{rate: 10/d, per: "claim:sub"}, {rate: 9/d, per: "header:x-user"}]`)
		for user := range 70_000 {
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
			if reply.Status != 503 || reply.Cause != failures.Overload || !strings.Contains(reply.Reason, "no room") {
				t.Errorf("a new user of a full table got %+v, want a 503 that names the cause", reply)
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
