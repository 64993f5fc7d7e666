package wasm

import (
	"context"
	"net/http"
	"strings"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/filter/consult"
	"github.com/gowaypoint/gowaypoint/waypoint/header"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
	"github.com/gowaypoint/gowaypoint/waypoint/rpc"
)

// Bounds of a plugin's calls: how many may be under way, and for how long if it does not say.
const (
	maxCalls  = 1000
	callLimit = 15 * time.Second
)

// answer is what a call has brought.
type answer struct {
	head     *message.Head // nil: the call has failed
	trailers *header.Fields
	body     []byte
	status   uint32 // proxy_get_status: that of gRPC, or why the call has failed
	text     string
}

func callStatus(in *instance, a []uint64) result {
	now := in.answer
	if now == nil {
		now = &answer{}
	}
	if got := in.put32(a[0], now.status); got != statusOK {
		return got
	}
	return give(in, now.text, a[1], a[2])
}

// number counts a call that begins, and gives the plugin its number.
func (in *instance) number(tokenAt uint64) (token uint32, got result) {
	p := in.p
	if p.underway.Add(1) > maxCalls {
		p.underway.Add(-1)
		return 0, statusInternalFailure
	}
	token = p.tokens.Add(1)
	if got = in.put32(tokenAt, token); got != statusOK {
		p.underway.Add(-1)
	}
	return token, got
}

// start makes a call on a goroutine of its own, and tells the plugin what has come of it.
func (in *instance) start(ctx context.Context, timeoutMillis, tokenAt uint64, ask func(ctx context.Context) *answer, tell func(token uint64, a *answer) error) (token uint32, got result) {
	if token, got = in.number(tokenAt); got != statusOK {
		return 0, got
	}
	timeout := time.Duration(uint32(timeoutMillis)) * time.Millisecond //nolint:gosec // the upper half means nothing
	if timeout == 0 {
		timeout = callLimit
	}
	go func() {
		defer in.p.underway.Add(-1)
		ctx, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		got := ask(ctx)
		in.tell(func() error {
			in.answer = got
			defer func() { in.answer = nil }()
			return tell(uint64(token), got)
		})
	}()
	return token, statusOK
}

// httpCall is proxy_http_call: it asks a cluster.
func httpCall(in *instance, a []uint64) result {
	name := in.bytes(a[0], a[1])
	packed := in.bytes(a[2], a[3])
	text := in.bytes(a[4], a[5])
	headers, ok := readPairs(packed)
	cluster, clusters := string(name), in.p.h.Clusters
	if !ok || clusters == nil || clusters.Get(cluster) == nil || int32(a[8]) < 0 { //nolint:gosec // likewise
		return statusBadArgument
	}
	q := &message.Head{Scheme: "http"}
	for _, h := range headers {
		key := strings.ToLower(h[0])
		switch {
		case key == ":method":
			q.Method = h[1]
		case key == ":path":
			q.Path = h[1]
		case key == ":authority", key == "host":
			q.Authority = h[1]
		case consult.Sendable(key, h[1]):
			q.Fields.Append(key, h[1])
		}
	}
	if q.Method == "" || q.Path == "" || q.Authority == "" || !consult.Valid(q.Method, q.Path+q.Authority) {
		return statusBadArgument
	}
	if s := in.of(); s != nil && s.here {
		s.x.Trace(q)
	}
	body := []byte(string(text))
	_, got := in.start(context.Background(), a[8], a[9], func(ctx context.Context) *answer {
		head, got, err := rpc.Do(ctx, clusters, cluster, q, body)
		if err != nil && ctx.Err() != nil { // Envoy's client answers itself when time is over
			return &answer{head: &message.Head{Status: http.StatusGatewayTimeout}, body: []byte("upstream request timeout")}
		}
		if err != nil {
			return &answer{head: &message.Head{Status: http.StatusServiceUnavailable}, body: []byte(err.Error())}
		}
		return &answer{head: head, body: got}
	}, func(token uint64, got *answer) error {
		_, err := in.run(nil, onHTTPCallResponse, rootID, token, lines0(got.head), uint64(len(got.body)), 0)
		return err
	})
	return got
}
