package wasm

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"net/http"
	"strings"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
	"github.com/gowaypoint/gowaypoint/waypoint/cluster/rpc"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/callout"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// maxConcurrentCalls limits the HTTP and gRPC calls that a plugin has in
// flight. defaultCallTimeout applies to a call for which the plugin sets no
// timeout.
const (
	maxConcurrentCalls = 1000
	defaultCallTimeout = 15 * time.Second
)

// minCalloutBodyLimitBytes is the lower bound of the size limit for the
// response body of a plugin's HTTP call, in bytes. It applies even if the
// request's buffer limit is lower.
const minCalloutBodyLimitBytes = 4 << 20

// A calloutResult is the response or the failure of an HTTP or gRPC call that a
// plugin has made.
type calloutResult struct {
	responseHead *message.Head // nil if there are no headers
	trailers     *header.Fields
	body         []byte
	// status and statusMessage are returned by proxy_get_status. They hold the
	// gRPC status, or the reason why the call failed.
	status        uint32
	statusMessage string
}

// calloutResponse returns the call result that is being delivered to the
// plugin, or the zero value if there is none.
func (in *moduleInstance) calloutResponse() calloutResult {
	return *cmp.Or(in.calloutResult, &calloutResult{})
}

func handleProxyGetStatus(in *moduleInstance, a []uint64) abiStatus {
	now := in.calloutResponse()
	if got := in.writeUint32(a[0], now.status); got != statusOK {
		return got
	}
	return copyToPlugin(in, now.statusMessage, a[1], a[2])
}

// startCallout starts an outgoing HTTP or gRPC call for a Wasm plugin. The
// function call makes the request, and runs on a new goroutine. The new call's
// ID is written to the plugin's memory at the address tokenAt.
//
// The call reserves size bytes of the proxy's memory budget until it ends. A
// timeout of 0 means no timeout. For a gRPC call, cs lets the plugin cancel the
// call. For an HTTP call, cs is nil.
func (in *moduleInstance) startCallout(
	cs *grpcCallState, timeout time.Duration, size int, tokenAt uint64, call func(ctx context.Context, token uint64),
) abiStatus {
	p := in.plugin
	if p.calloutsInFlight.Load() >= maxConcurrentCalls {
		return in.failOverLimit("concurrent calls")
	}
	token := p.lastCalloutToken.Add(1)
	if got := in.writeUint32(tokenAt, token); got != statusOK {
		return got
	}
	if !p.host.Budget.TryReserve(int64(size)) {
		return in.failOverLimit("buffered data")
	}
	p.calloutsInFlight.Add(1)
	var ctx context.Context
	var cancel context.CancelFunc
	if timeout > 0 {
		ctx, cancel = context.WithTimeout(context.Background(), timeout)
	} else {
		ctx, cancel = context.WithCancel(context.Background())
	}
	if cs != nil {
		in.grpcCalls[uint64(token)] = cs
		cs.cancel = cancel
	}
	go func() {
		defer p.host.Budget.Release(int64(size))
		defer p.calloutsInFlight.Add(-1)
		defer cancel()
		call(ctx, uint64(token))
	}()
	return statusOK
}

// callTimeout returns the timeout of an HTTP or unary gRPC call. It returns
// defaultCallTimeout if millis is 0.
func callTimeout(millis uint64) time.Duration {
	return cmp.Or(time.Duration(millis)*time.Millisecond, defaultCallTimeout) // a 32-bit argument
}

// httpCall implements proxy_http_call, which sends an HTTP request to a
// cluster.
func httpCall(in *moduleInstance, a []uint64) abiStatus {
	headers, ok := decodeHeaderPairs(in.readBytes(a[2], a[3]))
	cluster, clusters := string(in.readBytes(a[0], a[1])), in.plugin.host.Clusters
	// An i32 argument.
	if !ok || clusters == nil || clusters.Get(cluster) == nil || int32(a[8]) < 0 {
		return statusBadArgument
	}
	q, hasAuthority := &message.Head{Scheme: "http"}, false
	for _, h := range headers {
		key := strings.ToLower(h[0])
		switch {
		case key == ":method":
			q.Method = h[1]
		case key == ":path":
			q.Path = h[1]
		case key == ":authority", key == "host":
			q.Authority = h[1]
			hasAuthority = true // may be empty, as in Envoy
		case callout.CanSendHeader(key, h[1]):
			q.Fields.Append(key, h[1])
		}
	}
	if q.Method == "" || q.Path == "" || !hasAuthority || !callout.IsValidHeader(q.Method, q.Path+q.Authority) {
		return statusBadArgument
	}
	// A request needs a host, so an empty authority is replaced with the last
	// part of the cluster's name.
	q.Authority = cmp.Or(q.Authority, istioname.ClusterHost(cluster), cluster)
	s, maxBody := in.currentStream, minCalloutBodyLimitBytes
	if s != nil && s.synchronous {
		s.exchange.InjectTrace(q)
		maxBody = max(maxBody, s.exchange.BodyLimit())
	}
	body := bytes.Clone(in.readBytes(a[4], a[5]))
	return in.startCallout(nil, callTimeout(a[8]), len(body)+int(a[3]), a[9],
		func(ctx context.Context, token uint64) { // a 32-bit argument
			memory := filter.NewReservation(in.plugin.host.Budget)
			defer memory.Close()
			head, text, err := rpc.DoHTTPWithLimit(ctx, clusters, cluster, q, body,
				rpc.ResponseBodyLimit{MaxBytes: maxBody, ReserveMemory: memory.Grow})
			if (errors.Is(err, rpc.ErrResponseTooLarge) || errors.Is(err, rpc.ErrNoMemory)) && in.lockIfHealthy() {
				s.replyOverLimit("the response to an HTTP call")
				in.unlock()
			}
			if err != nil && ctx.Err() != nil { // Envoy also synthesizes a 504 on timeout
				head = &message.Head{Status: http.StatusGatewayTimeout}
				text = []byte("upstream request timeout")
			} else if err != nil {
				head = &message.Head{Status: http.StatusServiceUnavailable}
				text = []byte(err.Error())
			}
			in.invokeRootCallback(nil, &calloutResult{responseHead: head, body: text}, onHTTPCallResponse,
				rootContextID, token,
				countHeaders(head), uint64(len(text)), 0)
		})
}
