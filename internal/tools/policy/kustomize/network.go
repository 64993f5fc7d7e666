package kustomize

import (
	"errors"
	"net/http"
	"net/url"
	"runtime"
	"strings"
	"sync/atomic"
)

// Kustomize downloads any path that is a URL, including one that it has computed
// by patching a plugin's configuration. It has no option for that, and always
// uses http.DefaultTransport. That transport therefore rejects requests from
// kustomize before it resolves or dials anything, and serves all other callers
// as before.

var (
	// The hook is installed before any goroutine can use the transport.
	guardedTransport = guard(http.DefaultTransport)
	running          atomic.Pointer[build] // nil between builds
)

// guard makes rt reject kustomize's requests. If a program has already replaced
// the default transport with another type, guard returns a new transport.
func guard(rt http.RoundTripper) *http.Transport {
	t, ok := rt.(*http.Transport)
	if !ok {
		t = new(http.Transport)
	}
	proxy := t.Proxy
	if proxy == nil {
		proxy = http.ProxyURL(nil)
	}
	t.Proxy = func(r *http.Request) (*url.URL, error) {
		if b := running.Load(); b != nil && calledByKustomize() {
			b.need("", "%s refers to %s, which is not available locally", b.dir, r.URL.Redacted())
			return nil, errors.New("the network is not available")
		}
		return proxy(r)
	}
	return t
}

func calledByKustomize() bool {
	var callers [32]uintptr // net/http adds fewer than 10
	frames := runtime.CallersFrames(callers[:runtime.Callers(0, callers[:])])
	for {
		frame, more := frames.Next()
		if found := strings.HasPrefix(frame.Function, "sigs.k8s.io/kustomize/"); found || !more {
			return found
		}
	}
}

// blockNetwork makes kustomize's requests fail, and reports them to b, until
// restore is called.
func blockNetwork(b *build) (restore func()) {
	running.Store(b)
	replaced := http.DefaultTransport // a binary with Go filters can have its own
	if replaced != guardedTransport {
		http.DefaultTransport = guardedTransport
	}
	return func() {
		if replaced != guardedTransport {
			http.DefaultTransport = replaced
		}
		running.Store(nil)
	}
}
