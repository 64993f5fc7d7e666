package lua

import (
	"context"
	"errors"
	"fmt"
	"math"
	"net/http"
	"strconv"
	"time"

	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/waypoint/cluster"
	"github.com/gowaypoint/gowaypoint/waypoint/cluster/rpc"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/callout"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/lua/vm"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

const (
	// maxAsyncHTTPCalls limits a filter's asynchronous HTTP calls in flight,
	// like a circuit breaker. A script never learns the result of such a call,
	// so dropping one cannot change a decision. The limit allows 10,000 calls per
	// second to a service that responds in 100 ms.
	maxAsyncHTTPCalls = 1000
	// asyncCallOverheadBytes is the memory of a call's goroutine and stream, in
	// bytes.
	asyncCallOverheadBytes = 16 << 10
	// fallbackCallTimeout applies to an HTTP call that has no timeout and is
	// not canceled when the client disconnects.
	fallbackCallTimeout = 15 * time.Second
)

// An outboundCall is a request that a script sends with httpCall.
type outboundCall struct {
	clusters             *cluster.Manager
	cluster              string
	requestHead          *message.Head
	body                 []byte
	timeout              time.Duration
	async                bool
	keepDuplicateHeaders bool

	script              *loadedScript // its account must outlive the call
	reservedMemoryBytes int
}

// httpCall implements handle:httpCall(cluster, headers, body, timeout,
// asynchronous). A table of options may replace the last two arguments.
func httpCall(t *vm.Thread) int {
	in := selfInvocation(t)
	o := &outboundCall{clusters: in.luaFilter.deps.Clusters, cluster: t.CheckString(2), script: in.luaState.script}
	if o.clusters == nil || o.clusters.Get(o.cluster) == nil {
		t.Errorf("http call cluster invalid. Must be configured")
	}
	size := o.readHeadersArg(t)
	body := t.OptString(4, "")
	o.readOptions(t)
	t.ChargeScratch(len(body))
	o.body = []byte(body)

	in.exchange.InjectTrace(o.requestHead)
	o.requestHead.Fields.Set(header.XEnvoyInternal, "true")
	if o.timeout > 0 {
		o.requestHead.Fields.Set(header.XEnvoyExpectedRqTimeoutMs, strconv.FormatInt(o.timeout.Milliseconds(), 10))
	} else if o.async || in.pendingMetadata != nil {
		o.timeout = fallbackCallTimeout
	}
	if o.async {
		in.luaFilter.startAsyncHTTPCall(o, size+len(body))
		return 0
	}
	return o.sendAndWait(t, in)
}

// readHeadersArg reads the headers of the outbound request from the script's
// arguments, and returns their size in bytes.
func (o *outboundCall) readHeadersArg(t *vm.Thread) int {
	h := &message.Head{Scheme: "http"}
	size := forEachTableHeader(t, t.CheckTable(3), func(name, value string) {
		switch {
		case name == ":method":
			h.Method = value
		case name == ":path":
			h.Path = value
		case name == ":authority", name == "host":
			h.Authority = value
		case name == ":scheme":
			h.Scheme = value
		case !callout.IsValidHeader(name, value): // see setHeader
			abortScriptf("invalid name or value of header %.100q", name)
		case !callout.IsFramingHeader(name):
			h.Fields.Append(name, value)
		}
	})
	if h.Method == "" || h.Path == "" || h.Authority == "" {
		t.Errorf("http call headers must include ':path', ':method', and ':authority'")
	}
	if !callout.IsValidHeader(h.Method, h.Path+h.Authority) {
		abortScriptf("invalid character in ':path', ':method' or ':authority'")
	}
	o.requestHead = h
	return size
}

func (o *outboundCall) readOptions(t *vm.Thread) {
	timeout := t.Arg(5)
	if options := timeout.Table(); options != nil {
		timeout = options.Field("timeout_ms")
		o.async = options.Field("asynchronous").Truthy()
		o.keepDuplicateHeaders = options.Field("return_duplicate_headers").Truthy()
	} else {
		o.async = t.Arg(6).Truthy()
	}
	// The timeout may be a string from a header or from the environment.
	ms, _ := timeout.Float()
	if ms < 0 {
		t.Errorf("http call timeout must be >= 0")
	}
	o.timeout = time.Duration(min(ms, math.MaxInt32) * float64(time.Millisecond))
}

func (o *outboundCall) reserveMemory(n int) bool {
	ok := o.script.memoryBudget.Reserve(n)
	if ok {
		o.reservedMemoryBytes += n
	}
	return ok
}

func (o *outboundCall) releaseMemory() { o.script.memoryBudget.Release(o.reservedMemoryBytes) }

// send sends the request and returns the response. The size of the response is
// limited only by the script's memory limit.
func (o *outboundCall) send(ctx context.Context) (*message.Head, []byte, error) {
	limit := rpc.ResponseBodyLimit{MaxBytes: math.MaxInt32, ReserveMemory: o.reserveMemory}
	return rpc.DoHTTPWithLimit(ctx, o.clusters, o.cluster, o.requestHead, o.body, limit)
}

// sendAndWait sends the request and pushes the response's headers and body on
// the Lua stack. As in Envoy, a call that fails gets a synthetic 503 or 504
// response.
func (o *outboundCall) sendAndWait(t *vm.Thread, in *invocation) int {
	defer o.releaseMemory()
	var head *message.Head
	var body []byte
	var err error
	start := time.Now()
	t.RunWithStateUnlocked(func() {
		err = callout.CallExternalService(in.exchange, o.timeout, func(ctx context.Context) (err error) {
			head, body, err = o.send(ctx)
			return err
		})
	})
	switch {
	case errors.Is(err, callout.ErrAborted) && in.isResponse:
		// The cause may be a timeout. The client must not get a response that
		// the script has not finished processing.
		in.abortWith(in.exchange.SendLocalReply(filter.Reply{
			Status:  http.StatusGatewayTimeout,
			Details: "lua_aborted",
			Cause:   failures.NoAnswer,
			Reason:  "the request timed out or was canceled while a Lua script waited for an HTTP call",
		}))
	case errors.Is(err, callout.ErrAborted):
		in.abortWith(filter.Abandon)
	case errors.Is(err, rpc.ErrNoMemory), errors.Is(err, rpc.ErrResponseTooLarge):
		vm.AbortScript(vm.ErrMemoryLimit)
	case errors.Is(err, context.DeadlineExceeded):
		head = &message.Head{Status: http.StatusGatewayTimeout}
		body = []byte("upstream request timeout")
	case errors.Is(err, cluster.ErrNoHealthyHost):
		head = &message.Head{Status: http.StatusServiceUnavailable}
		body = []byte("no healthy upstream")
	case err != nil:
		reason := "connection termination"
		if _, ok := errors.AsType[*cluster.ConnectError](err); ok {
			reason = "remote connection failure"
		}
		head = &message.Head{Status: http.StatusServiceUnavailable}
		body = []byte("upstream connect error or disconnect/reset before headers. reset reason: " + reason)
	default:
		head.Fields.Set(header.XEnvoyUpstreamServiceTime, strconv.FormatInt(time.Since(start).Milliseconds(), 10))
	}
	o.pushResponseHeaders(t, head)
	if len(body) == 0 {
		return 1 + t.Return(vm.Value{})
	}
	return 1 + t.Return(t.Bytes(body))
}

// pushResponseHeaders pushes the response headers as a Lua table. For a
// repeated header it keeps only the last value, unless the script has requested
// all values.
func (o *outboundCall) pushResponseHeaders(t *vm.Thread, h *message.Head) {
	table := t.NewTable(0, h.Fields.Len()+1)
	t.Push(table.Value())
	callout.NewHeaderView(h).ForEachHeader(func(name, text string) {
		value := t.String(text)
		if earlier := table.Field(name); o.keepDuplicateHeaders && !earlier.IsNil() {
			list := earlier.Table()
			if list == nil {
				list = t.NewTable(2, 0)
				t.Append(list, earlier)
			}
			t.Append(list, value)
			value = list.Value()
		}
		t.SetField(table, name, value)
	})
}

// startAsyncHTTPCall sends o on a new goroutine and ignores the result. size is
// the size of the request in bytes.
func (f *httpFilter) startAsyncHTTPCall(o *outboundCall, size int) {
	if !o.reserveMemory(asyncCallOverheadBytes + size) {
		vm.AbortScript(vm.ErrMemoryLimit)
	}
	// Calls to a service that hangs must leave memory for the script's requests.
	limit := min(maxAsyncHTTPCalls, o.script.memoryBudget.maxScriptBytes()/4/asyncCallOverheadBytes)
	if f.inFlightAsyncCalls.Add(1) > limit {
		f.inFlightAsyncCalls.Add(-1)
		o.releaseMemory()
		f.errors.Inc()
		f.warn("dropping an asynchronous HTTP call of a Lua script", "err",
			fmt.Errorf("%d calls are in flight", limit))
		return
	}
	go func() {
		defer f.inFlightAsyncCalls.Add(-1)
		defer o.releaseMemory()
		defer func() {
			if r := recover(); r != nil {
				f.warn("an asynchronous HTTP call of a Lua script panicked", "err", r)
			}
		}()
		ctx, cancel := context.WithTimeout(context.Background(), o.timeout)
		defer cancel()
		_, _, _ = o.send(ctx)
	}()
}
