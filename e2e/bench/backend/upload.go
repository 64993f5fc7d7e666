package backend

import (
	"bytes"
	"fmt"
	"strconv"

	"github.com/gowaypoint/gowaypoint/waypoint/wire/h2"
)

var contentLengthPrefix = []byte("\r\ncontent-length:")

// serveUpload discards the request body and sends the default response.
// extraBytes holds the bytes received after the header block. serveUpload
// returns the number of those bytes that belonged to the body.
func (s *Server) serveUpload(st *h2.Stream, request, extraBytes []byte) (read int, err error) {
	n, err := parseContentLength(request)
	if err != nil {
		s.failStream(st, err)
		return 0, err
	}
	read = int(min(n, int64(len(extraBytes))))
	buf := make([]byte, min(n, 64<<10))
	for left := n - int64(read); left > 0; {
		k, err := st.Read(buf[:min(left, int64(len(buf)))])
		left -= int64(k)
		if err != nil && left > 0 {
			err = fmt.Errorf("upload is missing %d bytes: %w", left, err)
			s.failStream(st, err)
			return 0, err
		}
	}
	_, err = st.Write(defaultResponse)
	return read, err
}

// parseContentLength returns the Content-Length in the header block head. Every
// proxy is expected to send that header, because the load generator's uploads
// are not chunked.
func parseContentLength(head []byte) (int64, error) {
	i := bytes.Index(bytes.ToLower(head), contentLengthPrefix)
	if i < 0 {
		return 0, fmt.Errorf("no content-length in %q", head)
	}
	value, _, _ := bytes.Cut(head[i+len(contentLengthPrefix):], []byte("\r\n"))
	return strconv.ParseInt(string(bytes.TrimSpace(value)), 10, 64)
}
