package extproc

import (
	"bytes"
	"errors"
	"io"

	"google.golang.org/protobuf/proto"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/header"
	"github.com/gowaypoint/gowaypoint/waypoint/message"

	extprocv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/ext_proc/v3"
)

// maxObservabilityQueueLen is the number of messages per request that may be
// queued for an external processor in observability_mode. The request never
// waits for the processor in this mode, so further messages are dropped if the
// queue is full.
const maxObservabilityQueueLen = 64

// sendInObservabilityMode sends the request or response with the headers h to
// an external processor in observability_mode. The request or response
// continues without waiting for the processor.
func (c *session) sendInObservabilityMode(s httpDirection, h *message.Head) filter.Action {
	if err := c.observabilityStreamError(); err != nil && err != io.EOF && !c.failOpen {
		if action := c.actionForError(err, false); action != filter.Continue {
			return action
		}
	}
	if c.observed == nil {
		c.observed = make(chan observabilityModeMessage, maxObservabilityQueueLen)
		go c.runObservabilityModeSender()
	}
	p, hasBody := c.mode[s], c.exchange.HasBody()
	if p.sendHeaders {
		c.observe(c.headersRequest(s, h, !hasBody))
	}
	if hasBody && (p.bodyMode == extprocv3.ProcessingMode_STREAMED || p.sendTrailers) {
		c.exchange.AddBodyFilter(&bodyObserver{session: c, direction: s, httpMessageSendModes: p})
	}
	return filter.Continue
}

// An observabilityModeMessage is a ProcessingRequest that is waiting to be sent
// to an external processor in observability_mode. The HTTP request may end
// before the message is sent. The message therefore has its own reservation, of
// size bytes, in the proxy's memory budget.
type observabilityModeMessage struct {
	request             *procRequest
	reservedMemoryBytes int64
}

// runObservabilityModeSender is the loop that sends queued messages to an
// external processor in observability_mode. After the HTTP request has ended
// and the queue is empty, it closes the gRPC stream and returns.
func (c *session) runObservabilityModeSender() {
	var err error
	for o := range c.observed {
		if err == nil {
			err = c.send(o.request)
		}
		c.parentFilter.MemoryBudget.Release(o.reservedMemoryBytes)
	}
	c.observabilityDrainTimer.Stop()
	c.closeStream()
}

// observabilityStreamError returns the reason why messages cannot reach the
// observing processor, or nil if none is known yet. It does not block.
func (c *session) observabilityStreamError() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	byAddress := c.grpcService != nil && c.grpcService.DirectTarget != nil
	if c.err == nil &&
		(c.parentFilter.Clusters == nil || !byAddress && c.parentFilter.Clusters.Get(c.clusterName()) == nil) {
		return errors.New("cluster does not exist")
	}
	return c.err
}

// observe queues q for the observing processor. If the queue is full or memory
// is short, it drops q and all later messages of the request.
func (c *session) observe(q *procRequest) {
	if c.observabilityQueueOverflowed.Load() {
		return
	}
	if size := int64(proto.Size(q)); c.parentFilter.MemoryBudget.TryReserve(size) {
		select {
		case c.observed <- observabilityModeMessage{q, size}:
			return
		default:
			c.parentFilter.MemoryBudget.Release(size)
		}
	}
	c.observabilityQueueOverflowed.Store(true)
	c.parentFilter.incCounter("streams_failed")
}

// A bodyObserver is a body filter that copies the body and the trailers to an
// observing processor.
type bodyObserver struct {
	session   *session
	direction httpDirection
	httpMessageSendModes
}

// Data implements [filter.BodyFilter].
func (o *bodyObserver) Data(p []byte, trailers *header.Fields) ([]byte, error) {
	last := trailers != nil && trailers.Len() == 0
	if o.bodyMode == extprocv3.ProcessingMode_STREAMED && (len(p) > 0 || last) {
		o.session.observe(o.session.bodyRequest(o.direction, bytes.Clone(p), last))
	}
	if trailers != nil && !last && o.sendTrailers {
		o.session.observe(o.session.trailersRequest(o.direction, trailers))
	}
	return p, nil
}
