//go:build envoy

package forwarding

import (
	"bufio"
	"bytes"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
)

// The clients and backends in this file record header lines as they are on the
// wire. Those of net/http would add, remove and normalize the very headers that the
// tests compare.

const (
	http10 = "1.0"
	http11 = "1.1"
	h2     = "2"
)

// A headerBlock holds lines of the form "name: value". The parts of the first line
// of an HTTP/1 message are pseudo-headers, as in HTTP/2.
type headerBlock []string

// get returns the first value of the named header, or "".
func (b headerBlock) get(name string) string {
	for _, line := range b {
		if n, value, _ := strings.Cut(line, ": "); strings.EqualFold(n, name) {
			return value
		}
	}
	return ""
}

// parseHTTP1Block returns the header block at the start of wire. names are the
// pseudo-headers for the three parts of the first line.
func parseHTTP1Block(wire string, names ...string) (b headerBlock) {
	text, _, _ := strings.Cut(wire, "\r\n\r\n")
	lines := strings.Split(text, "\r\n")
	for i, part := range strings.SplitN(lines[0], " ", len(names)) {
		b = append(b, names[i]+": "+part)
	}
	return append(b, lines[1:]...)
}

// formatHTTP1 returns a message as it is sent.
func formatHTTP1(firstLine string, headers headerBlock, body string) string {
	if body != "" && headers.get("Transfer-Encoding") != "" {
		body = fmt.Sprintf("%x\r\n%s\r\n0\r\n\r\n", len(body), body)
	}
	lines := append([]string{firstLine}, headers...)
	return strings.Join(lines, "\r\n") + "\r\n\r\n" + body
}

// sendHTTP1 sends the request of c, and returns the headers of each response.
func sendHTTP1(conn net.Conn, version, path string, c *headerCase) ([]headerBlock, error) {
	firstLine := fmt.Sprintf("%s %s HTTP/%s", c.Method, path, version)
	headers := append(headerBlock{"Host: app"}, c.Request...)
	if _, err := io.WriteString(conn, formatHTTP1(firstLine, headers, c.RequestBody)); err != nil {
		return nil, err
	}
	var blocks []headerBlock
	var wire string
	for r := bufio.NewReader(conn); ; {
		line, err := r.ReadString('\n')
		if err != nil {
			return blocks, err
		}
		wire += line
		if line != "\r\n" {
			continue
		}
		blocks = append(blocks, parseHTTP1Block(wire, ":version", ":status", ":reason"))
		if isFinal(blocks[len(blocks)-1]) {
			return blocks, nil
		}
		wire = ""
	}
}

func isFinal(response headerBlock) bool {
	status := response.get(":status")
	return status == "101" || !strings.HasPrefix(status, "1")
}

// A rawBackend records the request with the given path, and returns its case.
type rawBackend func(path string, request headerBlock) *headerCase

// serveHTTP1 responds in the given version until conn fails.
func (backend rawBackend) serveHTTP1(conn net.Conn, version string) error {
	var wire bytes.Buffer
	r := bufio.NewReader(io.TeeReader(conn, &wire))
	for {
		wire.Reset()
		req, err := http.ReadRequest(r)
		if err != nil {
			return err
		}
		if _, err := io.Copy(io.Discard, req.Body); err != nil {
			return err
		}
		c := backend(req.URL.Path, parseHTTP1Block(wire.String(), ":method", ":path", ":version"))
		var response string
		if c.Interim != "" {
			response = formatHTTP1("HTTP/1.1 "+c.Interim+" Interim", nil, "")
		}
		response += formatHTTP1("HTTP/"+version+" "+c.Status+" Final", c.Response, c.ResponseBody)
		if _, err := io.WriteString(conn, response); err != nil {
			return err
		}
		hasFraming := c.Response.get("Content-Length") != "" || c.Response.get("Transfer-Encoding") != ""
		if c.ResponseBody != "" && !hasFraming {
			return nil // the end of the connection ends the body
		}
	}
}

// An http2Peer is either end of an HTTP/2 connection. It ignores flow control,
// because the bodies are small.
type http2Peer struct{ *http2.Framer }

func newHTTP2Peer(conn net.Conn) (http2Peer, error) {
	p := http2Peer{http2.NewFramer(conn, conn)}
	p.ReadMetaHeaders = hpack.NewDecoder(4096, nil)
	return p, p.WriteSettings(http2.Setting{ID: http2.SettingEnableConnectProtocol, Val: 1})
}

// readFrame returns the next frame, and acknowledges it if it has settings.
func (p http2Peer) readFrame() (http2.Frame, error) {
	frame, err := p.ReadFrame()
	if settings, ok := frame.(*http2.SettingsFrame); ok && !settings.IsAck() {
		err = p.WriteSettingsAck()
	}
	return frame, err
}

// writeMessage sends a message without the headers that HTTP/2 forbids.
func (p http2Peer) writeMessage(stream uint32, headers headerBlock, body string, end bool) error {
	forbidden := []string{"connection", "keep-alive", "proxy-connection", "transfer-encoding", "upgrade"}
	var block bytes.Buffer
	encoder := hpack.NewEncoder(&block)
	for _, line := range headers {
		name, value, _ := strings.Cut(line, ": ")
		name = strings.ToLower(name)
		if slices.Contains(forbidden, name) {
			continue
		}
		// A sensitive field stays out of the dynamic table, which encoder does not
		// share with earlier messages.
		if err := encoder.WriteField(hpack.HeaderField{Name: name, Value: value, Sensitive: true}); err != nil {
			return err
		}
	}
	err := p.WriteHeaders(http2.HeadersFrameParam{
		StreamID:      stream,
		BlockFragment: block.Bytes(),
		EndHeaders:    true,
		EndStream:     end && body == "",
	})
	if err != nil || body == "" {
		return err
	}
	return p.WriteData(stream, end, []byte(body))
}

func parseHTTP2Block(frame *http2.MetaHeadersFrame) (b headerBlock) {
	for _, field := range frame.Fields {
		b = append(b, field.Name+": "+field.Value)
	}
	return b
}

// sendHTTP2 is like sendHTTP1. It sends an upgrade as an extended CONNECT.
func sendHTTP2(conn net.Conn, path string, c *headerCase) ([]headerBlock, error) {
	if _, err := io.WriteString(conn, http2.ClientPreface); err != nil {
		return nil, err
	}
	p, err := newHTTP2Peer(conn)
	if err != nil {
		return nil, err
	}
	// An extended CONNECT must wait for the proxy's settings.
	if _, err := p.readFrame(); err != nil {
		return nil, err
	}
	headers := headerBlock{":method: " + c.Method}
	protocol := c.Request.get("Upgrade")
	if protocol != "" {
		headers = headerBlock{":method: CONNECT", ":protocol: " + protocol}
	}
	headers = append(headers, ":scheme: http", ":authority: app", ":path: "+path)
	if err := p.writeMessage(1, append(headers, c.Request...), c.RequestBody, protocol == "" && !c.Unfinished); err != nil {
		return nil, err
	}
	var blocks []headerBlock
	for {
		frame, err := p.readFrame()
		if err != nil {
			return blocks, err
		}
		switch frame := frame.(type) {
		case *http2.RSTStreamFrame:
			return blocks, fmt.Errorf("the stream was reset with %v", frame.ErrCode)
		case *http2.MetaHeadersFrame:
			blocks = append(blocks, parseHTTP2Block(frame))
			if isFinal(blocks[len(blocks)-1]) {
				return blocks, nil
			}
		}
	}
}

// serveHTTP2 responds until conn fails.
func (backend rawBackend) serveHTTP2(conn net.Conn) error {
	if _, err := io.ReadFull(conn, make([]byte, len(http2.ClientPreface))); err != nil {
		return err
	}
	p, err := newHTTP2Peer(conn)
	if err != nil {
		return err
	}
	requests := map[uint32]headerBlock{}
	upgraded := map[uint32]bool{}
	for {
		frame, err := p.readFrame()
		if err != nil {
			return err
		}
		stream := frame.Header().StreamID
		isComplete := false
		switch frame := frame.(type) {
		case *http2.MetaHeadersFrame:
			requests[stream] = parseHTTP2Block(frame)
			upgraded[stream] = frame.PseudoValue("protocol") != ""
			isComplete = frame.StreamEnded() || upgraded[stream]
		case *http2.DataFrame:
			isComplete = frame.StreamEnded()
			// Like a WebSocket server, close when the client has closed.
			if isComplete && upgraded[stream] {
				if err := p.WriteData(stream, true, nil); err != nil {
					return err
				}
			}
		}
		if request := requests[stream]; isComplete && request != nil {
			delete(requests, stream)
			if err := p.respond(stream, backend(request.get(":path"), request)); err != nil {
				return err
			}
		}
	}
}

// respond sends the response of c. In HTTP/2, status 200 accepts an upgrade.
func (p http2Peer) respond(stream uint32, c *headerCase) error {
	if c.Interim != "" {
		if err := p.writeMessage(stream, headerBlock{":status: " + c.Interim}, "", false); err != nil {
			return err
		}
	}
	if c.Status == "101" {
		return p.writeMessage(stream, append(headerBlock{":status: 200"}, c.Response...), "", false)
	}
	return p.writeMessage(stream, append(headerBlock{":status: " + c.Status}, c.Response...), c.ResponseBody, true)
}
