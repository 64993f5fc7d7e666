//go:build envoy

package forwarding

import (
	"io"
	"net/http"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/e2e/internal/sidebyside"
)

func TestMain(m *testing.M) { sidebyside.Main(m) }

type jsonObject = map[string]any

// startBackend serves h over HTTP/1.1 and HTTP/2, and returns its address.
func startBackend(side *sidebyside.ProxyUnderTest, h http.HandlerFunc) string {
	s := &http.Server{Handler: h, Protocols: new(http.Protocols)}
	s.Protocols.SetHTTP1(true)
	s.Protocols.SetUnencryptedHTTP2(true)
	l := side.Listen()
	go func() { _ = s.Serve(l) }()
	return l.Addr().String()
}

// runSteps performs the steps in the header "backend", or in "mirror" for a
// mirrored request. A step is a status to send, a duration to wait, "read",
// "hang" or "reset".
func runSteps(w http.ResponseWriter, r *http.Request) {
	steps := r.Header.Get("Backend")
	if strings.HasSuffix(r.Host, "-shadow") {
		steps = r.Header.Get("Mirror")
	}
	w.Header()["Saw-Timeout"] = r.Header["Grpc-Timeout"]
	for step := range strings.FieldsSeq(steps) {
		status, _ := strconv.Atoi(step)
		wait, _ := time.ParseDuration(step)
		switch {
		case step == "read":
			_, _ = io.Copy(io.Discard, r.Body)
		case step == "hang":
			<-r.Context().Done()
		case step == "reset":
			panic(http.ErrAbortHandler)
		case status >= http.StatusOK:
			w.WriteHeader(status)
			_ = http.NewResponseController(w).Flush()
		case status > 0:
			w.WriteHeader(status)
		default:
			time.Sleep(wait)
		}
	}
}
