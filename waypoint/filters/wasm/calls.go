package wasm

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"net/http"
	"strings"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/callout"
	"github.com/gowaypoint/gowaypoint/waypoint/header"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
	"github.com/gowaypoint/gowaypoint/waypoint/rpc"
)

// Bounds of a plugin's calls: how many may be under way, and for how long if it does not say.
const (
	maxCalls  = 1000
	callLimit = 15 * time.Second
)

// minCallBody is the size of a call's response that is accepted even if the
// request's buffer limit is lower.
const minCallBody = 4 << 20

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

// start runs call on a new goroutine, and writes its token to tokenAt. The call
// is canceled after limit, unless that is 0. size is the number of bytes that it
// holds. d is set for a gRPC call, which the plugin can cancel.
func (in *instance) start(
	d *dialogue, limit time.Duration, size int, tokenAt uint64, call func(ctx context.Context, token uint64),
) result {
	p := in.p
	if p.underway.Load() >= maxCalls {
		return in.exceeded("concurrent calls")
	}
	token := p.tokens.Add(1)
	if got := in.put32(tokenAt, token); got != statusOK {
		return got
	}
	if !p.h.Budget.Hold(int64(size)) {
		return in.exceeded("buffered data")
	}
	p.underway.Add(1)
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
		defer p.h.Budget.Release(int64(size))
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
	q, hasAuthority := &message.Head{Scheme: "http"}, false
	for _, h := range headers {
		key := strings.ToLower(h[0])
		switch {
		case key == ":method":
			q.Method = h[1]
		case key == ":path":
			q.Path = h[1]
		case key == ":authority", key == "host":
			q.Authority, hasAuthority = h[1], true // As in Envoy, it may be empty.
		case callout.Sendable(key, h[1]):
			q.Fields.Append(key, h[1])
		}
	}
	if q.Method == "" || q.Path == "" || !hasAuthority || !callout.Valid(q.Method, q.Path+q.Authority) {
		return statusBadArgument
	}
	// A request needs a host, so an empty one becomes the last part of the cluster's name.
	q.Authority = cmp.Or(q.Authority, cluster[strings.LastIndexByte(cluster, '|')+1:])
	s, maxBody := in.current, minCallBody
	if s != nil && s.here {
		s.x.Trace(q)
		maxBody = max(maxBody, s.x.BodyLimit())
	}
	body := bytes.Clone(in.bytes(a[4], a[5]))
	return in.start(nil, limitOf(a[8]), len(body)+int(a[3]), a[9], func(ctx context.Context, token uint64) { //nolint:gosec // It has 32 bits.
		memory := filter.NewReservation(in.p.h.Budget)
		defer memory.Close()
		head, text, err := rpc.DoLimited(ctx, clusters, cluster, q, body, rpc.BodyLimit{Bytes: maxBody, Reserve: memory.Grow})
		if (errors.Is(err, rpc.ErrResponseTooLarge) || errors.Is(err, rpc.ErrNoMemory)) && in.back() {
			s.exceeded("the response to an HTTP call")
			in.leave()
		}
		if err != nil && ctx.Err() != nil { // Envoy's client answers itself when time is over
			head, text = &message.Head{Status: http.StatusGatewayTimeout}, []byte("upstream request timeout")
		} else if err != nil {
			head, text = &message.Head{Status: http.StatusServiceUnavailable}, []byte(err.Error())
		}
		in.tell(nil, &answer{head: head, body: text}, onHTTPCallResponse, rootID, token, lines0(head), uint64(len(text)), 0)
	})
}
