package extproc

import (
	"bytes"
	"errors"
	"io"

	"google.golang.org/protobuf/proto"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"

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
func (se *session) sendInObservabilityMode(s httpDirection, h *message.Head) filter.Action {
	if err := se.observabilityStreamError(); err != nil && err != io.EOF && !se.failOpen {
		if action := se.actionForError(err, false); action != filter.Continue {
			return action
		}
	}
	if se.observed == nil {
		se.observed = make(chan observabilityModeMessage, maxObservabilityQueueLen)
		go se.runObservabilityModeSender()
	}
	m, hasBody := se.mode[s], se.exchange.HasBody()
	if m.sendHeaders {
		se.observe(se.headersRequest(s, h, !hasBody))
	}
	if hasBody && (m.bodyMode == extprocv3.ProcessingMode_STREAMED || m.sendTrailers) {
		se.exchange.AddBodyFilter(&bodyObserver{session: se, direction: s, httpMessageSendModes: m})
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
func (se *session) runObservabilityModeSender() {
	var err error
	for o := range se.observed {
		if err == nil {
			err = se.send(o.request)
		}
		se.parentFilter.MemoryBudget.Release(o.reservedMemoryBytes)
	}
	se.observabilityDrainTimer.Stop()
	se.closeStream()
}

// observabilityStreamError returns the reason why messages cannot reach the
// observing processor, or nil if none is known yet. It does not block.
func (se *session) observabilityStreamError() error {
	se.mu.Lock()
	defer se.mu.Unlock()
	byAddress := se.grpcService != nil && se.grpcService.DirectTarget != nil
	if se.err == nil &&
		(se.parentFilter.Clusters == nil || (!byAddress && se.parentFilter.Clusters.Get(se.clusterName()) == nil)) {
		return errors.New("cluster does not exist")
	}
	return se.err
}

// observe queues q for the observing processor. If the queue is full or memory
// is short, it drops q and all later messages of the request.
func (se *session) observe(q *procRequest) {
	if se.observabilityQueueOverflowed.Load() {
		return
	}
	if size := int64(proto.Size(q)); se.parentFilter.MemoryBudget.TryReserve(size) {
		select {
		case se.observed <- observabilityModeMessage{q, size}:
			return
		default:
			se.parentFilter.MemoryBudget.Release(size)
		}
	}
	se.observabilityQueueOverflowed.Store(true)
	se.parentFilter.incCounter("streams_failed")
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
