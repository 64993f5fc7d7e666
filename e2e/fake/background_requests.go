package fake

import (
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"
)

// maxBackgroundRequests limits the number of requests that a fixture line with
// the "meanwhile" option sends in the background.
const maxBackgroundRequests = 20000

// arrivalHeader holds the key of a request in arrivalCallbacks.
const arrivalHeader = "Do-Announce"

// arrivalCallbacks holds a function for each "aside" request that has not
// reached its application yet.
var arrivalCallbacks sync.Map

// announceArrival tells the fixture runner that an application has received the
// headers of r.
func announceArrival(r *http.Request) {
	if arrived, ok := arrivalCallbacks.Load(r.Header.Get(arrivalHeader)); ok {
		arrived.(func())()
	}
}

// startBackgroundRequests sends the request r from a new client in a goroutine,
// so that the test script can continue with its next line. The request's line
// in the script has one of two options. With "meanwhile", the request is
// repeated until the test ends. With "aside", it is sent once.
//
// It returns when the first request has ended, or when an "aside" request has
// reached its application. The next configuration change therefore cannot
// overtake the request.
func (fr *fixtureRunner) startBackgroundRequests(r *fixtureRequest) {
	if fr.stopBackgroundCh == nil {
		fr.stopBackgroundCh = make(chan struct{})
	}
	own := &fixtureRunner{t: fr.t, mesh: fr.mesh, fixture: fr.fixture, httpClients: httpClients{}}
	started := make(chan struct{})
	start := sync.OnceFunc(func() { close(started) })
	once := hasKey(r.options, "aside")
	if once {
		id := strconv.FormatInt(requestIDCounter.Add(1), 10)
		arrivalCallbacks.Store(id, start)
		defer arrivalCallbacks.Delete(id)
		r = new(*r)
		r.headers = append(slices.Clone(r.headers), [2]string{arrivalHeader, id})
	}
	fr.backgroundRequests.Go(func() {
		for n := range maxBackgroundRequests {
			problems, _ := own.attemptRequest(r)
			start()
			if len(problems) > 0 {
				fr.t.Errorf("%s:%d: %s (request %d)\n\t%s", fr.fixture.path, r.lineNumber, r.sourceText, n,
					strings.Join(problems, "\n\t"))
			}
			if once || len(problems) > 0 {
				return
			}
			select {
			case <-fr.stopBackgroundCh:
				return
			case <-time.After(2 * time.Millisecond):
			}
		}
	})
	<-started
}

// stopBackgroundRequests stops the fixture requests that run in the background,
// and waits for them to finish.
func (fr *fixtureRunner) stopBackgroundRequests() {
	if fr.stopBackgroundCh != nil {
		close(fr.stopBackgroundCh)
		fr.backgroundRequests.Wait()
	}
}
