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

// maxBehind is how many messages a service that only listens may be behind. One that is slower loses the rest: nobody waits for it.
const maxBehind = 64

// observe tells a service that only listens (observability_mode) of a message, and lets it go on.
func (c *conversation) observe(s side, h *message.Head) filter.Action {
	if err := c.unheard(); err != nil && err != io.EOF && !c.failOpen {
		if action := c.after(err, false); action != filter.Continue {
			return action
		}
	}
	if c.told == nil {
		c.told = make(chan observed, maxBehind)
		go c.sendObserved()
	}
	p, hasBody := c.mode[s], c.x.HasBody()
	if p.head {
		c.mention(c.ofHead(s, h, !hasBody))
	}
	if hasBody && (p.body == extprocv3.ProcessingMode_STREAMED || p.trailers) {
		c.x.PassBody(&observer{c: c, s: s, parts: p})
	}
	return filter.Continue
}

// observed is a message that is queued for an observing processor. It can
// outlive its request, so it holds size bytes of the budget itself.
type observed struct {
	q    *question
	size int64
}

// sendObserved sends the queued messages until the request has ended.
func (c *conversation) sendObserved() {
	var err error
	for o := range c.told {
		if err == nil {
			err = c.send(o.q)
		}
		c.f.Budget.Release(o.size)
	}
	c.drain.Stop()
	c.farewell()
}

// unheard is why the service cannot be told of a request, as far as that is known by now: nobody waits to find out.
func (c *conversation) unheard() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	byAddress := c.service != nil && c.service.Direct != nil
	if c.err == nil && (c.f.Clusters == nil || !byAddress && c.f.Clusters.Get(c.target()) == nil) {
		return errors.New("cluster does not exist")
	}
	return c.err
}

// mention passes something on to the service, unless that is too far behind.
func (c *conversation) mention(q *question) {
	if c.behind.Load() {
		return
	}
	if size := int64(proto.Size(q)); c.f.Budget.Hold(size) {
		select {
		case c.told <- observed{q, size}:
			return
		default:
			c.f.Budget.Release(size)
		}
	}
	c.behind.Store(true)
	c.f.count("streams_failed")
}

// observer shows the service a body that passes.
type observer struct {
	c *conversation
	s side
	parts
}

// Data implements [filter.Body].
func (o *observer) Data(p []byte, trailers *header.Fields) ([]byte, error) {
	last := trailers != nil && trailers.Len() == 0
	if o.body == extprocv3.ProcessingMode_STREAMED && (len(p) > 0 || last) {
		o.c.mention(o.c.ofBody(o.s, bytes.Clone(p), last))
	}
	if trailers != nil && !last && o.trailers {
		o.c.mention(o.c.ofTrailers(o.s, trailers))
	}
	return p, nil
}
