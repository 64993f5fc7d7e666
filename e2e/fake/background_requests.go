package fake

import (
	"strings"
	"time"
)

// maxBackgroundRequests limits the number of requests that a fixture line with
// the "meanwhile" option sends in the background.
const maxBackgroundRequests = 20000

// startBackgroundRequests sends the request r from a new client in a goroutine,
// so that the test script can continue with its next line. The request's line
// in the script has one of two options. With "meanwhile", the request is
// repeated until the test ends. With "aside", it is sent once.
func (x *fixtureRunner) startBackgroundRequests(r *fixtureRequest) {
	if x.stopBackgroundCh == nil {
		x.stopBackgroundCh = make(chan struct{})
	}
	own := &fixtureRunner{t: x.t, mesh: x.mesh, fixture: x.fixture, httpClients: httpClients{}}
	started := make(chan struct{})
	x.backgroundRequests.Go(func() {
		once := hasKey(r.options, "aside")
		if once {
			close(started)
		}
		for n := range maxBackgroundRequests {
			problems, _ := own.attemptRequest(r)
			if n == 0 && !once {
				close(started)
			}
			if len(problems) > 0 {
				x.t.Errorf("%s:%d: %s (request %d)\n\t%s", x.fixture.path, r.lineNumber, r.sourceText, n,
					strings.Join(problems, "\n\t"))
			}
			if once || len(problems) > 0 {
				return
			}
			select {
			case <-x.stopBackgroundCh:
				return
			case <-time.After(2 * time.Millisecond):
			}
		}
	})
	<-started
}

// stopBackgroundRequests stops the fixture requests that run in the background,
// and waits for them to finish.
func (x *fixtureRunner) stopBackgroundRequests() {
	if x.stopBackgroundCh != nil {
		close(x.stopBackgroundCh)
		x.backgroundRequests.Wait()
	}
}
