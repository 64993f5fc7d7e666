package fake

import (
	"strings"
	"time"
)

// maxBackgroundRequests limits the load that one "meanwhile" line generates.
const maxBackgroundRequests = 20000

// background runs a "meanwhile" or "aside" line on a separate client, while the
// fixture continues with the next line.
func (x *runner) background(r *request) {
	if x.ending == nil {
		x.ending = make(chan struct{})
	}
	own := &runner{t: x.t, m: x.m, f: x.f, http: httpClients{}}
	started := make(chan struct{})
	x.others.Go(func() {
		once := has(r.how, "aside")
		if once {
			close(started)
		}
		for n := range maxBackgroundRequests {
			problems, _ := own.attempt(r)
			if n == 0 && !once {
				close(started)
			}
			if len(problems) > 0 {
				x.t.Errorf("%s:%d: %s (request %d)\n\t%s", x.f.path, r.line, r.source, n, strings.Join(problems, "\n\t"))
			}
			if once || len(problems) > 0 {
				return
			}
			select {
			case <-x.ending:
				return
			case <-time.After(2 * time.Millisecond):
			}
		}
	})
	<-started
}

// endBackground stops the background lines and waits for them.
func (x *runner) endBackground() {
	if x.ending != nil {
		close(x.ending)
		x.others.Wait()
	}
}
