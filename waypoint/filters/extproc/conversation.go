package extproc

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/structpb"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/callout"
	"github.com/gowaypoint/gowaypoint/waypoint/header"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
	"github.com/gowaypoint/gowaypoint/waypoint/rpc"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	servicev3 "github.com/envoyproxy/go-control-plane/envoy/service/ext_proc/v3"
)

const method = "/envoy.service.ext_proc.v3.ExternalProcessor/Process"

// Names for what is sent and what comes.
type (
	question = servicev3.ProcessingRequest
	answer   = servicev3.ProcessingResponse
)

// conversation is what the service is told of one request and of its answer, on one stream, and what it says. The request's goroutine takes part, and those that
// carry bodies: both messages may be under way at once.
type conversation struct {
	f *httpFilter
	*settings
	x      *filter.Exchange // for the request's goroutine alone, as is mode
	mode   mode             // that of the settings, unless the service has changed it
	ctx    context.Context  //nolint:containedctx // it is the request's
	cancel context.CancelCauseFunc
	// What the stream begins with: how bodies are sent, and headers that make it a part of the request's trace.
	protocol *servicev3.ProtocolConfiguration
	trace    header.Fields
	// What the service is told beside each message; attributes until they have been sent.
	context [2]*corev3.Metadata
	facts   [2]map[string]*structpb.Struct

	sending sync.Mutex // held by who sends
	stream  *rpc.Stream
	first   *question   // until the service has said something, or heard more
	ended   bool        // nobody may send any more
	grace   *time.Timer // for the service to end its side; nil: ours has not ended

	// memory accounts for the processor's responses: the one that is being
	// received, those in said, and bodies that replace the original ones.
	memory     *filter.Reservation
	maxMessage int // size of the largest response

	drain  *time.Timer   // ends an observer's stream if it does not catch up
	told   chan observed // for a service that only listens
	behind atomic.Bool   // it is too slow, and hears no more

	mu      sync.Mutex
	changed sync.Cond
	said    [2][]*answer // and nobody has looked at
	size    int          // of their bodies
	waiting [2]*wait
	asked   [2]bool // the service has been shown something of the message
	gone    [2]bool // the message: nobody needs to hear of it
	ignored [2]bool // responses about the message are dropped
	final   *servicev3.ImmediateResponse
	err     error // the service says no more; io.EOF: in order
	over    bool  // what it says does not matter any more
}

// wait is somebody who waits for the service. The service may ask for more time, once.
type wait struct {
	timer    *time.Timer
	extended bool
	sending  bool // the message has not been sent completely
	late     bool // the timer has expired
}

// maxUnread is how much of the bodies that the service gives may wait for whoever sends them on. Envoy's buffers hold as much.
const maxUnread = 1 << 20

// minMaxMessage is gRPC's usual message size limit. A larger buffer limit raises
// it, so that the processor can return any body that it was sent.
const minMaxMessage = 4 << 20

func converse(f *httpFilter, s *settings, x *filter.Exchange) *conversation {
	c := &conversation{f: f, settings: s, x: x, mode: s.mode, protocol: &servicev3.ProtocolConfiguration{
		RequestBodyMode: s.mode[ofRequest].body, ResponseBodyMode: s.mode[ofAnswer].body, SendBodyWithoutWaitingForHeaderResponse: f.early,
	}}
	c.memory, c.maxMessage = x.Reserve(), max(minMaxMessage, x.BodyLimit()+maxUnread)
	c.changed.L = &c.mu
	c.ctx, c.cancel = context.WithCancelCause(context.Background())
	h := message.Head{}
	x.Trace(&h)
	c.trace = h.Fields
	return c
}

// errOver: the request is over.
var errOver = errors.New("request has already ended")

// close ends the conversation.
func (c *conversation) close() {
	c.giveUp()
	if c.told != nil {
		c.drain = time.AfterFunc(c.f.deferred, func() { c.cancel(errOver) })
		close(c.told) // what it has not heard yet it still hears
		return
	}
	c.farewell()
}

// giveUp ends all asking, and tells whether it had ended before.
func (c *conversation) giveUp() (was bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	was, c.over = c.over, true
	c.changed.Broadcast()
	return was
}

// farewell tells the service that nothing more comes, and gives it a moment to end its side.
func (c *conversation) farewell() {
	grace := time.Second // Envoy's
	if c.f.observes {
		grace = c.f.deferred
	}
	if !c.sending.TryLock() {
		// A send blocks for as long as the processor does not read.
		stuck := time.AfterFunc(grace, func() { c.cancel(errOver) })
		c.sending.Lock()
		stuck.Stop()
	}
	defer c.sending.Unlock()
	if c.stream != nil {
		c.f.count("streams_closed")
	}
	if c.ended || c.stream == nil {
		c.ended = true
		c.cancel(errOver)
		return
	}
	c.ended, c.grace = true, time.AfterFunc(grace, func() { c.cancel(errOver) })
	_ = c.stream.CloseSend() // one that has ended needs no word
}

// done tells whether nobody asks the service any more.
func (c *conversation) done() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.over
}

// send tells the service something. What goes wrong also shows to whoever waits for its answer.
func (c *conversation) send(q *question) error {
	if c.overHTTP != nil {
		return c.post(q)
	}
	c.sending.Lock()
	defer c.sending.Unlock()
	if c.ended {
		return errOver
	}
	c.f.count("stream_msgs_sent")
	if c.stream != nil {
		c.first = nil
		return c.stream.Send(q)
	}
	c.f.count("streams_started")
	if !c.f.observes {
		q.ProtocolConfig = c.protocol
	}
	stream, err := c.open(q)
	if rpc.Unseen(err) {
		stream, err = c.open(q)
	}
	if err != nil {
		c.ended = true
		c.end(err)
		return err
	}
	c.stream, c.first = stream, q
	go c.listen(stream)
	return nil
}

func (c *conversation) open(q *question) (*rpc.Stream, error) {
	return c.service.Open(c.ctx, c.f.Clusters, method, q, func(h *message.Head) { h.Fields.CopyFrom(&c.trace) })
}

// listen takes what the service says until its stream ends.
func (c *conversation) listen(s *rpc.Stream) {
	receiving := 0
	limit := rpc.BodyLimit{Bytes: c.maxMessage, Reserve: func(n int) bool {
		if !c.memory.Grow(2 * n) { // Decoding makes a copy.
			return false
		}
		receiving = 2 * n
		return true
	}}
	for {
		a := &answer{}
		s.Limit = limit
		err := s.Receive(a)
		c.memory.Grow(-receiving)
		receiving = 0
		if err == nil {
			c.hear(a)
			continue
		}
		if isLimit(err) {
			c.cancel(err) // The stream is still open, so a send may be blocked.
		}
		c.sending.Lock()
		s.Close()
		if q := c.first; q != nil && rpc.Unseen(err) && !c.ended { // the service was ending the connection
			c.first = nil
			if s, err = c.open(q); err == nil {
				c.stream = s
				c.sending.Unlock()
				continue
			}
		}
		if c.ended = true; c.grace != nil { // the timer would keep the conversation, and so a second's worth of requests
			c.grace.Stop()
			c.cancel(errOver)
		}
		c.sending.Unlock()
		c.end(err)
		return
	}
}

// end notes that the service says no more.
func (c *conversation) end(err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.err == nil {
		c.err = err
	}
	if !c.over {
		if err == io.EOF {
			c.f.count("streams_closed")
		} else if !errors.Is(err, errLate) {
			c.f.count("streams_failed")
		}
	}
	c.changed.Broadcast()
}

// queuedSize estimates the memory that a response uses while it is queued.
func queuedSize(a *answer) int {
	const overhead = 512
	return proto.Size(a) + overhead
}

// hear notes what the service says, for whoever waits for it.
func (c *conversation) hear(a *answer) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.over || c.f.observes {
		return
	}
	if d := a.GetOverrideMessageTimeout(); d != nil {
		c.extend(d.AsDuration())
		return
	}
	if r := a.GetImmediateResponse(); r != nil && !c.f.noReplies {
		c.final = r
		c.changed.Broadcast()
		return
	}
	s := ofRequest
	switch a.GetResponse().(type) {
	case *servicev3.ProcessingResponse_ResponseHeaders, *servicev3.ProcessingResponse_ResponseBody, *servicev3.ProcessingResponse_ResponseTrailers:
		s = ofAnswer
	}
	if !c.asked[s] || a.GetResponse() == nil && c.waiting[s] == nil { // whoever waits finds that it makes no sense
		s = 1 - s
	}
	if c.ignored[s] {
		return
	}
	size := queuedSize(a)
	if !c.memory.Grow(size) {
		c.cancel(rpc.ErrNoMemory)
		c.changed.Broadcast()
		return
	}
	c.said[s] = append(c.said[s], a)
	c.size += size
	c.changed.Broadcast()
	// The other message waits for the same stream, and must not wait for ever.
	for c.size > maxUnread && c.waiting[1-s] == nil && !c.over && !c.ignored[s] {
		c.changed.Wait()
	}
}

// extend gives the service more time, as it has asked.
func (c *conversation) extend(d time.Duration) {
	for _, w := range c.waiting {
		if w != nil && w.timer != nil && !w.extended && d >= time.Millisecond && d <= c.f.longest {
			w.extended = true
			w.timer.Reset(d)
			c.f.count("override_message_timeout_received")
			return
		}
	}
	c.f.count("override_message_timeout_ignored")
}

// errLate: the service has taken too long.
var errLate = errors.New("message_timeout exceeded")

// final is an answer for the client in the place of one for us.
type final struct{ *servicev3.ImmediateResponse }

func (final) Error() string { return "external processor sent an immediate response" }

// next waits for the processor's next response about a message. A limit of 0
// means no timeout.
func (c *conversation) next(s side, limit time.Duration) (*answer, error) {
	return c.await(s, c.startWait(s, limit, false))
}

// exchange sends q and returns the wait for the response. The timeout includes
// the time for sending, which blocks if the processor stops reading.
func (c *conversation) exchange(s side, q *question) (*wait, error) {
	w := c.startWait(s, c.limit(s), true)
	err := c.send(q)
	c.mu.Lock()
	defer c.mu.Unlock()
	if w.sending = false; err == nil || w.late || c.final != nil {
		return w, nil
	}
	c.endWait(s, w)
	// The processor's status explains more than the failure to send.
	return nil, cmp.Or(context.Cause(c.ctx), c.err, err)
}

// startWait starts the timeout for a response. The caller must call await.
func (c *conversation) startWait(s side, limit time.Duration, sending bool) *wait {
	c.mu.Lock()
	defer c.mu.Unlock()
	w := &wait{sending: sending}
	if limit > 0 {
		w.timer = time.AfterFunc(limit, func() {
			c.mu.Lock()
			defer c.mu.Unlock()
			if w.late = true; w.sending {
				c.cancel(errLate)
			}
			c.changed.Broadcast()
		})
	}
	c.waiting[s] = w
	c.changed.Broadcast() // hear may have to continue.
	return w
}

// endWait undoes startWait. The caller must hold mu.
func (c *conversation) endWait(s side, w *wait) {
	if w.timer != nil {
		w.timer.Stop()
	}
	c.waiting[s] = nil
}

// await returns the response that w waits for. An error ends the conversation.
func (c *conversation) await(s side, w *wait) (*answer, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	defer c.endWait(s, w)
	for len(c.said[s]) == 0 {
		switch {
		case c.over, c.gone[s]:
			return nil, errOver
		case c.final != nil:
			c.over = true
			c.f.count("stream_msgs_received")
			return nil, final{c.final}
		case w.late && errors.Is(context.Cause(c.ctx), errLate), w.late && c.ctx.Err() == nil && c.err == nil:
			c.f.count("message_timeouts")
			return nil, errLate
		case c.ctx.Err() != nil:
			return nil, context.Cause(c.ctx)
		case c.err != nil:
			return nil, c.err
		}
		c.changed.Wait()
	}
	a := c.said[s][0]
	c.said[s][0] = nil
	c.said[s] = c.said[s][1:]
	size := queuedSize(a)
	c.size -= size
	c.memory.Grow(-size)
	c.changed.Broadcast()
	return a, nil
}

// leave ends all waiting, when the client has gone.
func (c *conversation) leave() {
	c.cancel(callout.ErrGone)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.changed.Broadcast()
}

// Errors of a service that does not keep to the rules: spurious says something that it was not asked, wrong wants something that cannot be.
type (
	spurious string
	wrong    string
)

func (e spurious) Error() string { return "spurious message: " + string(e) }
func (e wrong) Error() string    { return string(e) }

// settle says what becomes of the message after an error: an answer for the client, or none, and then it goes on without the service. given: the service has
// some of the body that nobody else has.
func (c *conversation) settle(err error, given bool) *filter.Reply {
	if says, ok := errors.AsType[final](err); ok {
		c.f.count("immediate_responses_sent")
		return c.immediate(says.ImmediateResponse)
	}
	was := c.giveUp()
	if err != io.EOF && !errors.Is(err, errOver) {
		c.cancel(errOver) // This ends a send to a processor that has stopped reading.
	}
	if isLimit(err) {
		// Envoy would have applied the response, so failure_mode_allow must not.
		return new(callout.NoMemory("the response of the external processor " + c.target() + " exceeds a limit: " + err.Error()))
	}
	if (err == io.EOF || was) && !given { // it has seen enough
		return nil
	}
	_, isWrong := errors.AsType[wrong](err)
	_, odd := errors.AsType[spurious](err)
	if odd {
		c.f.count("spurious_msgs_received")
	} else if isWrong {
		c.f.count("stream_msgs_received")
	}
	open := c.failOpen && !given && !isWrong
	if !errors.Is(err, errOver) && !errors.Is(err, callout.ErrGone) {
		c.f.Services.Note("the external processor", c.target(), !open, err)
	}
	if open {
		c.f.count("failure_mode_allowed")
		return nil
	}
	c.f.count("immediate_responses_sent")
	r := &filter.Reply{Status: c.f.errorStatus, Cause: failures.FilterFailed, Why: "the external processor " + c.target() + " failed: " + err.Error()}
	var said *rpc.StatusError
	switch {
	case errors.Is(err, errLate):
		r.Status, r.Details = 504, "ext_proc_error_per-message_timeout_exceeded"
	case isWrong, odd:
		r.Details = spaceless(err.Error())
	case errors.As(err, &said):
		r.Details = spaceless(fmt.Sprintf("ext_proc_error_gRPC_error_%d{%s}", said.Code, said.Message))
	case c.overHTTP != nil:
		r.Details = "ext_proc_error_HTTP_ERROR"
	default:
		r.Details = "ext_proc_error_gRPC_error_14{" + spaceless(err.Error()) + "}"
	}
	return r
}

// isLimit reports whether err was caused by one of the proxy's own limits.
func isLimit(err error) bool {
	return errors.Is(err, rpc.ErrNoMemory) || errors.Is(err, rpc.ErrResponseTooLarge)
}

// target is who is asked, for people.
func (c *conversation) target() string {
	if c.overHTTP != nil {
		return c.overHTTP.Cluster
	}
	return c.service.Cluster
}

// immediate is the answer that the service gives the client.
func (c *conversation) immediate(r *servicev3.ImmediateResponse) *filter.Reply {
	out := &filter.Reply{Status: int(r.GetStatus().GetCode()), Body: string(r.GetBody()), Details: spaceless(r.GetDetails()), Why: "the external processor sent an immediate response"}
	if out.Status < 200 || out.Status > 599 {
		out.Status = 200
	}
	if r.GetGrpcStatus() != nil {
		out.GRPC = telemetry.GRPC(r.GetGrpcStatus().GetStatus())
	}
	var h header.Fields
	if err := c.f.change(callout.Headers{Fields: &h}, r.GetHeaders(), false); err != nil {
		c.f.Log.Debug("failed to apply the headers of an external processor's response", "error", err)
	}
	for name, value := range h.Lines {
		out.Headers = append(out.Headers, name, value)
	}
	return out
}
