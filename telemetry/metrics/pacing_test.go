package metrics

import (
	"bytes"
	"testing"
	"testing/synctest"
	"time"
)

func TestPacedWriter(t *testing.T) {
	const step = scrapeSlice / 4 // the work before each write
	for writes, want := range map[int]time.Duration{3: 0, 40: 10 * scrapePause, 20_000: maxScrapeDelay} {
		synctest.Test(t, func(t *testing.T) {
			var out bytes.Buffer
			start := time.Now()
			w := &pacedWriter{w: &out, resumed: start}
			for range writes {
				time.Sleep(step)
				if _, err := w.Write([]byte("x")); err != nil {
					t.Fatal(err)
				}
			}
			if got := time.Since(start) - time.Duration(writes)*step; got != want || out.Len() != writes {
				t.Errorf("wrote %d bytes with pauses of %v, want %d and %v", out.Len(), got, writes, want)
			}
		})
	}
}
