package exchange

import (
	"context"
	"io"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/cluster"
	"github.com/gowaypoint/gowaypoint/waypoint/h2"
	"github.com/gowaypoint/gowaypoint/waypoint/header"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
	"github.com/gowaypoint/gowaypoint/waypoint/route"
)

// mirrorTimeout bounds the time for a connection, and that from the end of the copied body on: nobody waits for a copy, so nothing else ends
// it. Envoy uses the route's timeout, which istiod leaves at none.
const mirrorTimeout = 15 * time.Second

// mirror sends copies of the request to the clusters that the route names, and forgets the answers. A body that is not there yet follows as
// it comes; the request itself never waits for a copy.
func (e *exchange) startMirrors(f *route.Forward) {
	for i := range f.Mirrors {
		m := &f.Mirrors[i]
		if !m.Part.Includes(rand.Uint64()) {
			continue
		}
		c := e.env.Clusters.Get(m.Cluster)
		if c == nil || c.Config().ConfigErr != nil || e.req.Upgrade != "" {
			e.env.Stats.MirrorsLeftOut.Add(1)
			continue
		}
		head := &message.Head{}
		head.CopyFrom(&e.req)
		if m.HostSuffix {
			head.Authority += "-shadow"
		}
		head.Fields.Del(header.Expect)
		if m.TraceSampled != nil { // istiod has copies left out of the traces of what is copied
			span := e.span.Sample(*m.TraceSampled)
			span.Inject((*traceCarrier)(head))
		}
		e.env.Stats.Mirrors.Add(1)
		bound := c.BindRequest(&e.req, e.x.Conn.Remote, e.x.Conn.Local) // by the name of the service, without the suffix
		go sendMirror(c, cluster.PickContext{OriginalDst: e.x.Conn.Local, DynamicHost: e.req.Authority}, bound, head,
			e.body.newMirrorBody(), e.body.none, e.downstream.Version())
	}
}

func sendMirror(
	c *cluster.Cluster, pick cluster.PickContext, bound *cluster.Binding, head *message.Head, body *mirrorBody,
	noBody bool, v message.Version,
) {
	defer body.release()
	ctx, cancel := context.WithTimeout(body.ctx, mirrorTimeout)
	lease, err := c.Lease(ctx, &pick, v, bound)
	cancel()
	if err != nil {
		return
	}
	host, up := lease.Host, lease.Stream
	defer host.EndRequest()
	defer lease.Release()
	stop := context.AfterFunc(body.ctx, func() { up.Reset(message.Cancel) })
	defer func() {
		if !stop() { // the reset may still be on its way, and the connection must not be another's then
			up.Reset(message.Cancel)
		}
	}()
	if up.WriteHead(head, noBody) != nil {
		up.Reset(message.Cancel)
		return
	}
	sent := make(chan struct{})
	if noBody {
		_ = up.Flush() // what goes wrong shows in the answer
		close(sent)
	} else {
		go func() {
			defer close(sent)
			body.send(up)
		}()
	}
	if discardResponse(up, head) != nil {
		up.Reset(message.Cancel)
	} else {
		host.MarkAlive()
		host.Stats.RequestsSuccess.Add(1)
	}
	if !body.isComplete() {
		body.cancel() // who has answered already needs no more of it
	}
	<-sent
}

// discard reads an answer to its end.
func discardResponse(up message.Stream, head *message.Head) error {
	for {
		end, err := up.ReadHead(head)
		if err != nil || end {
			return err
		}
		if !head.IsInformational() {
			break
		}
	}
	_, err := io.Copy(io.Discard, up)
	return err
}

// copyAhead is how far a copied request may fall behind the original: what Envoy buffers for a connection. A slower one is given up.
const maxMirrorBacklog = 1 << 20

// bodyCopy is the body of a copied request: what has come of the original's, and has not been sent yet. The original's side never waits.
type mirrorBody struct {
	budget *h2.Budget         // for what waits
	ctx    context.Context    //nolint:containedctx // ends when nobody sends the copy any more
	cancel context.CancelFunc // ends the copy before its end

	mu       sync.Mutex
	cond     sync.Cond
	pending  []byte
	trailer  *header.Fields
	complete bool // all of the body has come
}

// copy makes a copy of the body, with what is there of it so far.
func (b *requestBody) newMirrorBody() *mirrorBody {
	c := &mirrorBody{budget: b.e.env.Budget}
	c.cond.L = &c.mu
	c.ctx, c.cancel = context.WithCancel(context.Background())
	context.AfterFunc(c.ctx, func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.cond.Signal()
	})
	whole := b.readIfComplete()
	c.enqueue(b.buffered)
	if whole {
		c.markComplete(b.trailer)
	} else {
		b.mirrors = append(b.mirrors, c)
	}
	return c
}

// leaveCopies gives up the copies of a body that nobody reads on.
func (b *requestBody) cancelMirrors() {
	for i, c := range b.mirrors {
		if !c.isComplete() {
			c.cancel()
		}
		b.mirrors[i] = nil
	}
	b.mirrors = b.mirrors[:0]
}

// put adds bytes, or gives the copy up if it has fallen too far behind.
func (c *mirrorBody) enqueue(p []byte) {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case c.ctx.Err() != nil || len(p) == 0:
	case len(c.pending)+len(p) > maxMirrorBacklog || !c.budget.Hold(int64(len(p))):
		c.cancel()
	default:
		c.pending = append(c.pending, p...)
		c.cond.Signal()
	}
}

// whole tells whether all of the body has come.
func (c *mirrorBody) isComplete() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.complete
}

func (c *mirrorBody) markComplete(trailer *header.Fields) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if trailer != nil {
		c.trailer = new(trailer.Clone())
	}
	c.complete = true
	timer := time.AfterFunc(mirrorTimeout, c.cancel)
	context.AfterFunc(c.ctx, func() { timer.Stop() })
	c.cond.Signal()
}

// leave is the end of the copy.
func (c *mirrorBody) release() {
	c.cancel()
	c.mu.Lock()
	defer c.mu.Unlock()
	c.budget.Release(int64(len(c.pending)))
	c.pending = nil
}

// send sends the body as it comes. What goes wrong shows on the stream's reading side.
func (c *mirrorBody) send(up message.Stream) {
	if up.Flush() != nil {
		return
	}
	var spare []byte
	for {
		c.mu.Lock()
		for len(c.pending) == 0 && !c.complete && c.ctx.Err() == nil {
			c.cond.Wait()
		}
		p, last := c.pending, c.complete
		c.pending = spare[:0]
		c.mu.Unlock()
		_, err := up.Write(p)
		c.budget.Release(int64(len(p)))
		switch {
		case err != nil || c.ctx.Err() != nil:
			return
		case last:
			_ = up.CloseWrite(c.trailer) // as above
			return
		case up.Flush() != nil:
			return
		}
		spare = p
	}
}
