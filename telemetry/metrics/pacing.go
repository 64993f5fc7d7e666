package metrics

import (
	"io"

	"github.com/gowaypoint/gowaypoint/internal/shared/pacing"
)

// A pacedWriter makes a scrape share a single thread with the requests.
type pacedWriter struct {
	w     io.Writer
	pacer pacing.Pacer
}

func (p *pacedWriter) Write(b []byte) (int, error) {
	p.pacer.Step()
	return p.w.Write(b)
}
