package extension

import (
	"context"
	"sync"
	"time"

	"github.com/gowaypoint/gowaypoint/extend"
)

// requestContext is the context of the request that a middleware sees. It is
// canceled when the request ends. It is stored inside the per-request [call]
// struct and allocates its channel lazily, because most middlewares use only
// the context's values.
type requestContext struct {
	middlewareCall *call

	mu       sync.Mutex
	done     chan struct{} // nil until Done is called
	canceled bool
}

var _ context.Context = (*requestContext)(nil)

// Deadline implements [context.Context]. It always reports that there is no
// deadline. The proxy enforces its timeouts by ending the request, not through
// a context deadline.
func (*requestContext) Deadline() (time.Time, bool) { return time.Time{}, false }

// Done implements [context.Context].
func (c *requestContext) Done() <-chan struct{} {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.done == nil {
		c.done = make(chan struct{})
		if c.canceled {
			close(c.done)
		}
	}
	return c.done
}

// Err implements [context.Context].
func (c *requestContext) Err() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.canceled {
		return context.Canceled
	}
	return nil
}

type callContextKey struct{}

// Value implements [context.Context].
func (c *requestContext) Value(key any) any {
	switch key {
	case callContextKey{}:
		return c.middlewareCall
	case extend.ContextKey{}:
		return &c.middlewareCall.extensionAPIRequest
	}
	return nil
}

func (c *requestContext) cancel() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.canceled {
		c.canceled = true
		if c.done != nil {
			close(c.done)
		}
	}
}
