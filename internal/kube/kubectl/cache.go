package kubectl

import (
	"context"
	"sync"
)

// A cache holds the results of the commands that have run in a context.
type cache struct {
	lifetime context.Context
	end      context.CancelFunc
	results  sync.Map       // by command line
	forwards sync.WaitGroup // the shared port-forwards that still run
}

type cacheKey struct{}

// WithCache returns a context in which each distinct "kubectl get" and port-forward runs
// only once, so that independent checks can share their reads. The caller must call
// [EndCache] before it changes the cluster or waits for a change.
func WithCache(ctx context.Context) context.Context {
	lifetime, end := context.WithCancel(ctx)
	return context.WithValue(ctx, cacheKey{}, &cache{lifetime: lifetime, end: end})
}

// EndCache makes later commands in ctx read the cluster again. It stops the shared
// port-forwards and waits for them, because only on Linux would they end with this
// process. It does nothing if ctx has no cache.
func EndCache(ctx context.Context) {
	if c, ok := ctx.Value(cacheKey{}).(*cache); ok {
		c.end()
		c.forwards.Wait()
	}
}

func activeCache(ctx context.Context) *cache {
	c, _ := ctx.Value(cacheKey{}).(*cache)
	if c == nil || c.lifetime.Err() != nil {
		return nil
	}
	return c
}

// runOnce returns the result of the first run for commandLine in c.
func runOnce[T any](c *cache, commandLine string, run func() (T, error)) (T, error) {
	result, _ := c.results.LoadOrStore(commandLine, sync.OnceValues(run))
	return result.(func() (T, error))()
}
