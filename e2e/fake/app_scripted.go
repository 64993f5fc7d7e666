package fake

import (
	"bytes"
	"compress/gzip"
	"io"
	"net"
	"net/http"
	"strconv"
	"strings"
	"time"
)

// serveScriptedResponses runs an HTTP application whose response is controlled
// by request headers:
//
//	do-header: NAME: VALUE  adds a response header; may be repeated
//	do-body: A|B|C          sets the body
//	do-pause: DURATION      sends the |-separated parts of the body one by one
//	do-repeat: N            repeats the body N times
//	do-gzip: yes            compresses the body if the client accepts gzip
//	do-status, do-delay     work as in the echo application
//	do-fail: N              limits do-status to the first N attempts
//	do-raw: TEXT            writes TEXT, with | for CRLF, and closes
//
// The path /healthz fails in a pod whose name ends in "-ill", and /moved
// redirects to /new.
func serveScriptedResponses(p *Pod, l net.Listener) {
	protocols := new(http.Protocols)
	protocols.SetHTTP1(true)
	protocols.SetUnencryptedHTTP2(true)
	s := &http.Server{
		Protocols: protocols,
		Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			announceArrival(r)
			got, _ := io.ReadAll(r.Body)
			if raw := r.Header.Get("Do-Raw"); raw != "" {
				c, _, err := http.NewResponseController(w).Hijack()
				if err == nil {
					_, _ = io.WriteString(c, strings.ReplaceAll(raw, "|", "\r\n"))
					time.Sleep(50 * time.Millisecond)
					_ = c.Close()
				}
				return
			}
			header := w.Header()
			for k, v := range r.Header {
				if !strings.HasPrefix(k, "Do-") {
					header["Saw-"+k] = v
				}
			}
			attemptCountByRequestID.mu.Lock()
			attemptCountByRequestID.byID[r.Header.Get("X-Request-Id")]++
			n := attemptCountByRequestID.byID[r.Header.Get("X-Request-Id")]
			attemptCountByRequestID.mu.Unlock()
			header.Set("X-Attempts", strconv.Itoa(n))
			header.Set("X-Pod", p.Name)
			header.Set("X-Path", r.RequestURI)
			header.Set("X-Host", r.Host)
			header.Set("X-Method", r.Method)
			header.Set("X-Got", strconv.Itoa(len(got)))
			header.Set("X-Framing", strings.Join(r.TransferEncoding, ","))
			for _, h := range r.Header.Values("Do-Header") {
				k, v, _ := strings.Cut(h, ": ")
				header.Add(k, v)
			}
			if d, err := time.ParseDuration(r.Header.Get("Do-Delay")); err == nil {
				time.Sleep(d)
			}
			status := http.StatusOK
			if s, err := strconv.Atoi(r.Header.Get("Do-Status")); err == nil {
				status = s
			}
			if f, err := strconv.Atoi(r.Header.Get("Do-Fail")); err == nil && n > f {
				status = http.StatusOK
			}
			switch {
			case r.URL.Path == "/healthz" && strings.HasSuffix(p.Name, "-ill"):
				status = http.StatusServiceUnavailable
			case r.URL.Path == "/moved":
				header.Set("Location", "http://"+r.Host+"/new")
				status = http.StatusFound
			}
			body := r.Header.Get("Do-Body")
			if body == "" {
				body = string(got)
			}
			if n, err := strconv.Atoi(r.Header.Get("Do-Repeat")); err == nil {
				body = strings.Repeat(body, n)
			}
			pause, err := time.ParseDuration(r.Header.Get("Do-Pause"))
			if err == nil {
				w.WriteHeader(status)
				for chunk := range strings.SplitSeq(body, "|") {
					_, _ = io.WriteString(w, chunk)
					_ = http.NewResponseController(w).Flush()
					time.Sleep(pause)
				}
				return
			}
			if r.Header.Get("Do-Gzip") != "" && strings.Contains(r.Header.Get("Accept-Encoding"), "gzip") {
				var b bytes.Buffer
				z := gzip.NewWriter(&b)
				_, _ = io.WriteString(z, body)
				_ = z.Close()
				body = b.String()
				header.Set("Content-Encoding", "gzip")
			}
			if status != http.StatusNoContent && status != http.StatusNotModified {
				header.Set("Content-Length", strconv.Itoa(len(body)))
			}
			w.WriteHeader(status)
			_, _ = io.WriteString(w, body)
		}),
	}
	_ = s.Serve(l)
	_ = s.Close()
}
