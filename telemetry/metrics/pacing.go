package metrics

import (
	"io"
	"runtime"
	"time"
)

const (
	// scrapeSlice is how long a scrape runs between pauses. It is less than a
	// request's usual latency.
	scrapeSlice = 200 * time.Microsecond
	// scrapePause is the shortest time for which Go's poller sleeps.
	scrapePause = time.Millisecond
	// maxScrapeDelay limits the sum of the pauses, so that a large scrape or a
	// busy proxy stays well within Prometheus's default timeout of 10 s.
	maxScrapeDelay = 2 * time.Second
)

// A pacedWriter makes a scrape share a single thread with the requests. While
// that thread is busy, Go polls the network only every 10 ms, and a request needs
// several such turns. runtime.Gosched does not help, because it does not poll.
type pacedWriter struct {
	w       io.Writer
	resumed time.Time
	delay   time.Duration // the sum of the pauses
}

// pace wraps w in a pacedWriter if the process has a single thread.
func pace(w io.Writer) io.Writer {
	if runtime.GOMAXPROCS(0) > 1 {
		return w
	}
	return &pacedWriter{w: w, resumed: time.Now()}
}

func (p *pacedWriter) Write(b []byte) (int, error) {
	if now := time.Now(); now.Sub(p.resumed) >= scrapeSlice && p.delay < maxScrapeDelay {
		time.Sleep(scrapePause)
		p.resumed = time.Now()
		p.delay += p.resumed.Sub(now)
	}
	return p.w.Write(b)
}
