package wasm

import (
	"bytes"
	"cmp"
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
	head     *message.Head // nil: there is none
	trailers *header.Fields
	body     []byte
	status   uint32 // proxy_get_status: that of gRPC, or why the call has failed
	text     string
}

// brought is what the plugin is being told of: nothing, perhaps.
func (in *instance) brought() answer { return *cmp.Or(in.answer, &answer{}) }

func callStatus(in *instance, a []uint64) result {
	now := in.brought()
	if got := in.put32(a[0], now.status); got != statusOK {
		return got
	}
	return give(in, now.text, a[1], a[2])
}

// start makes a call on a goroutine of its own, for so long at most (0: any time), and gives the plugin its number. d is that of a gRPC call, which the plugin may take back.
func (in *instance) start(d *dialogue, limit time.Duration, tokenAt uint64, call func(ctx context.Context, token uint64)) result {
	p := in.p
	if p.underway.Add(1) > maxCalls {
		p.underway.Add(-1)
		return statusInternalFailure
	}
	token := p.tokens.Add(1)
	if got := in.put32(tokenAt, token); got != statusOK {
		p.underway.Add(-1)
		return got
	}
	var ctx context.Context
	var cancel context.CancelFunc
	if limit > 0 {
		ctx, cancel = context.WithTimeout(context.Background(), limit)
	} else {
		ctx, cancel = context.WithCancel(context.Background())
	}
	if d != nil {
		d.cancel, in.dialogues[uint64(token)] = cancel, d
	}
	go func() {
		defer p.underway.Add(-1)
		defer cancel()
		call(ctx, uint64(token))
	}()
	return statusOK
}

// limitOf is how long a call with one answer may take.
func limitOf(millis uint64) time.Duration {
	return cmp.Or(time.Duration(millis)*time.Millisecond, callLimit) //nolint:gosec // it has 32 bits
}

// httpCall is proxy_http_call: it asks a cluster.
func httpCall(in *instance, a []uint64) result {
	headers, ok := readPairs(in.bytes(a[2], a[3]))
	cluster, clusters := string(in.bytes(a[0], a[1])), in.p.h.Clusters
	if !ok || clusters == nil || clusters.Get(cluster) == nil || int32(a[8]) < 0 { //nolint:gosec // it is an i32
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
	if s := in.current; s != nil && s.here {
		s.x.Trace(q)
	}
	body := bytes.Clone(in.bytes(a[4], a[5]))
	return in.start(nil, limitOf(a[8]), a[9], func(ctx context.Context, token uint64) {
		head, text, err := rpc.Do(ctx, clusters, cluster, q, body)
		if err != nil && ctx.Err() != nil { // Envoy's client answers itself when time is over
			head, text = &message.Head{Status: http.StatusGatewayTimeout}, []byte("upstream request timeout")
		} else if err != nil {
			head, text = &message.Head{Status: http.StatusServiceUnavailable}, []byte(err.Error())
		}
		in.tell(nil, &answer{head: head, body: text}, onHTTPCallResponse, rootID, token, lines0(head), uint64(len(text)), 0)
	})
}
