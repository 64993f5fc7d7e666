package sidebyside

import (
	"fmt"
	"io"
	"maps"
	"net/http"
	"slices"
	"strings"
)

// ignoredHeaders lists the headers that are excluded from comparisons, because
// they are added regardless of the filter under test. e2e/parity/accesslog and
// e2e/parity/tracing cover them.
var ignoredHeaders = []string{"Date", "X-Request-Id", "X-Forwarded-Proto", "X-Envoy-Upstream-Service-Time",
	"X-Envoy-Attempt-Count", "User-Agent", "X-Envoy-Expected-Rq-Timeout-Ms", "Server",
	"X-Envoy-Internal", "X-Forwarded-For", "Traceparent", "Tracestate", "Accept-Encoding"}

func formatHeaders(h http.Header) string {
	var lines []string
	for _, k := range slices.Sorted(maps.Keys(h)) {
		zeroLength := k == "Content-Length" && h.Get(k) == "0" // Envoy omits it in HTTP/2
		if !zeroLength && !slices.Contains(ignoredHeaders, k) {
			lines = append(lines, k+"="+strings.Join(h[k], "|"))
		}
	}
	return strings.Join(lines, ";")
}

// ServeEcho serves HTTP on the tunnel c and responds with a description of each
// request that it receives. Use it as [Options.ServeTunnel].
func ServeEcho(_ *ProxyUnderTest, c *Conn) {
	c.ServeHTTP1(func(r *http.Request) bool {
		body, err := io.ReadAll(r.Body)
		if err != nil {
			return false
		}
		text := r.Method + " " + r.URL.RequestURI() + " " + formatHeaders(r.Header) + " " + string(body)
		_, err = fmt.Fprintf(c, "HTTP/1.1 200 OK\r\nx-pod: 1\r\nx-powered-by: go\r\ncontent-length: %d\r\n\r\n%s",
			len(text), text)
		return err == nil
	})
}

// SendRequest sends a request to host and returns the response's status,
// headers and body, or the error, for use as [RequestOutcome.ObservedValues].
// The request has the form "header=value ... METHOD /path body", where "+" in a
// header value represents a space.
func SendRequest(client *http.Client, host, request string) map[string]string {
	method := http.MethodGet
	path := ""
	body := ""
	header := http.Header{}
	for _, w := range strings.Fields(request) {
		name, value, ok := strings.Cut(w, "=")
		switch {
		case path != "":
			body = w
		case w[0] == '/':
			path = w
		case ok:
			header.Add(name, strings.ReplaceAll(value, "+", " "))
		default:
			method = w
		}
	}
	req, err := http.NewRequest(method, "http://"+host+path,
		strings.NewReader(body))
	if err != nil {
		return map[string]string{"error": err.Error()}
	}
	req.Header = header
	resp, err := client.Do(req)
	if err != nil {
		return map[string]string{"error": "no response"}
	}
	defer func() { _ = resp.Body.Close() }()
	text, err := io.ReadAll(resp.Body)
	o := map[string]string{
		"status": fmt.Sprint(resp.StatusCode), "body": string(text), "headers": formatHeaders(resp.Header),
	}
	if err != nil {
		o["error"] = "cut off"
	}
	return o
}
